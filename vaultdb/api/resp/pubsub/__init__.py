"""Publish and subscribe across the cluster. The commands are in commands/pubsub.py.

broker.py              delivers messages and keyspace notifications to the subscribers at this node
subscriber_counts.py   shares the number of subscribers with the other nodes
"""
