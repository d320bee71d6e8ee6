"""Networking helpers that nodes, clients and commands share.

hosts.py           parses addresses and opens listening sockets
dns.py             resolves names without blocking
listen_address.py  finds the addresses on which a node listens
known_members.py   remembers the members' addresses for the commands, the archiver and the monitor
topology.py        calculates what broken links between nodes mean for a quorum
tls.py             the client side of TLS
certificates.py    the server side of TLS
tls_listener.py    accepts TLS connections, and replies to clients that do not use TLS
tokens.py          generates access tokens, and finds the one that a client sends
"""
