"""The Redis protocol (RESP) server, which listens on `native_port`.

An HSET passes through these files, in this order:

    connection.py        receives the bytes, which parser.py turns into a request
    dispatcher.py        looks the command up, and begins a transaction because HSET must read before it writes
    txn/scheduler.py     makes it wait, and merges it with others, if a write to the same key is in flight
    txn/optimistic.py    reads the key, runs the handler on a buffer (txn/buffer.py), and commits if it is unchanged
    commands/hashes.py   has that handler
    replies.py           encodes the reply, which the dispatcher sends through writer.py

GET and SET translate to a single read or write (plans.py), so they need no transaction and are batched instead
(pipeline.py).

    command.py, usage.py, arguments.py   how a command is defined and its arguments are parsed
    commands/, native/                   the commands of Redis, and VaultDB's own
    datatypes/                           how lists, sets, sorted sets and streams use the trees of vaultdb/btree
    lua/, pubsub/                        scripts; messages and keyspace notifications
    merging.py, blocking.py              pipelined commands that share a transaction; commands that wait
    databases.py, prefixing.py           the databases of SELECT, and the commands of those that have a key prefix
    elements.py                          reads collections for the HTTP API
    unsupported.py                       counts unsupported commands
    long_replies.py                      encodes replies with many elements in time slices
    sentinel.py                          directs Sentinel clients to a node that works
    server.py                            the listening sockets
    session.py, login.py                 the state of one connection
    patterns.py, key_listing.py          glob patterns, and the keys that match a pattern
"""
