"""Measures who and what loads this node, in bounded memory.

clients.py        counts the requests of each connection, and sums them by token, or by address and name
hot_keys.py       samples the keys that are read and written
large_hashes.py   finds the large JSON hashes that are rewritten often
slow_log.py       logs and lists the slow requests
node_load.py      holds them all, and builds the response to GET /load
"""
