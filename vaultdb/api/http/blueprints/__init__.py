"""The views of the HTTP API, in one blueprint for each topic. signature.py explains their annotations.

keys.py      reads and writes of keys, transactions and batches
ranges.py    scans, watches and deletions of ranges
elements.py  the elements of Redis collections
history.py   earlier revisions, and retention rules
leases.py    leases and sessions
node.py      the status, metrics and disk of this node
cluster.py   members, upgrades and backups
archiver.py  the requests of the archiver
tokens.py    tokens and roles
docs.py      the descriptions of the API
"""
