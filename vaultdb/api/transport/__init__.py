"""The parts of a server that HTTP and the Redis protocol share.

listeners.py    binds sockets and accepts clients, with or without TLS
connections.py  deadlines and graceful shutdown for a set of connections
"""
