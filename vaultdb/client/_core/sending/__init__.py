"""Sends a request to a suitable node, in order, and retries it safely.

executor.py                sends a request with retries; nodes.py, read_routing.py and ports.py choose where to
timeouts.py                shortens the wait for a silent node
batch_retries.py           resends the parts of a batch that a node has refused
sessions.py                the ids that make a retried write happen only once, and never after a later one
order.py                   sends the writes of each key in the order of the calls
amounts.py                 adds whole amounts to decimal values
"""
