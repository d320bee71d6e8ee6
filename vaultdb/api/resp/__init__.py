"""The Redis protocol (RESP) server, which listens on `native_port`.

An HSET passes through these files, in this order:

    connection.py        receives the bytes, which parser.py turns into a request
    dispatcher.py        looks the command up, and begins a transaction because HSET must read before it writes
    txn/scheduler.py     makes it wait, and merges it with others, if a write to the same key is in flight
    txn/optimistic.py    reads the key, runs the handler on a buffer (txn/buffer.py), and commits if it is unchanged
    commands/hashes.py   has that handler
    replies.py           encodes the reply, which the dispatcher sends through writer.py

Each command is executed in the first of these ways that applies. The shortcuts give the same results as the general
way below them, and exist because they are much cheaper.

    =================================  ================================================  ==========================
    request                            execution                                         where
    =================================  ================================================  ==========================
    GETs on an idle connection         one read, without the parser (a shortcut)         dispatcher.try_fast_gets
    several requests of mixed kinds    one transaction, which is committed in steps      merging.py
    GETs at the head of the queue      one read, without a plan for each (a shortcut)    dispatcher._try_gets
    a write on an idle connection      one command, without a batch (a shortcut)         dispatcher._try_single_write
    any command after MULTI            queued until EXEC                                 session.py
    a command of the connection        its handler, at once                              command.SessionCommand
    a read whose keys are cached       its plan, at once                                 plans.py
    a read of one key, a blind write   a batch of writes and then reads. A few reads     pipeline.py
                                       between its writes go through the log
    EXEC, if it need not read first    one command of the state machine                  txn/coordinator.py
    a blocking command                 a transaction, repeated when a key changes        blocking.py
    other key commands, EXEC, scripts  a transaction: read, run on a buffer, and commit  txn/optimistic.py
                                       if nothing has changed
    SCAN, SUBSCRIBE and similar        its handler, in a task                            command.NodeCommand
    =================================  ================================================  ==========================

The other modules are:

    command.py, usage.py, arguments.py   how a command is defined and its arguments are parsed
    commands/, native/                   the commands of Redis, and VaultDB's own
    datatypes/                           how lists, sets, sorted sets and streams use the trees of vaultdb/btree
    lua/, pubsub/                        the script process; messages and keyspace notifications
    merging.py, blocking.py              pipelined requests that share a transaction; commands that wait
    databases.py, prefixing.py           the databases of SELECT, and the commands of those that have a key prefix
    elements.py                          reads collections for the HTTP API
    unsupported.py                       explains and counts unsupported commands, and refusals at a limit
    long_replies.py                      encodes replies with many elements in time slices
    monitor.py                           sends the requests of all clients to those that have sent MONITOR
    sentinel.py                          directs Sentinel clients to a node that works
    server.py                            the listening sockets
    session.py, login.py                 the state of one connection
    patterns.py, key_listing.py          glob patterns, and the keys that match a pattern
"""
