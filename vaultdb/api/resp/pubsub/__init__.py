"""Publish and subscribe across the cluster. The commands are in commands/pubsub.py.

broker.py              delivers messages and keyspace notifications to the subscribers at this node
events.py              derives the events of keyspace notifications from commands
notifier.py            knows whether anybody listens to them
sentinel_channels.py   names the channels that are reserved for Sentinel
subscriber_counts.py   shares the number of subscribers with the other nodes
"""
