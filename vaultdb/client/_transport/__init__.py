"""The connections to nodes, and the bytes on them.

blocking_connections.py, async_connections.py   sockets and connection pools
wires.py                                        the protocol state of one connection
http_format.py, native_format.py                requests and replies in HTTP and in the Redis protocol
error_decoder.py                                converts a node's error reply to an exception
resolver.py                                     host names, which are resolved within a deadline
in_memory.py                                    connections to the nodes of vaultdb.testing
"""
