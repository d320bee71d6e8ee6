"""Messages to the consensus and storage processes.

link.py     the ZeroMQ socket
channel.py  numbers, queues, resends and times out messages
query.py    a message whose reply resolves a future
batcher.py  decides when to send the requests that have accumulated
"""
