"""The logic that Client and AsyncClient share. It yields steps, and leaves all I/O to `_transport`.

calls.py                   turns the arguments of a call into a request, and the reply into a result
executor.py                sends a request with retries; nodes.py, read_routing.py and ports.py choose where to
batch_retries.py           resends the parts of a batch that a node has refused
sessions.py                the ids that make a retried write happen only once, and never after a later one
order.py                   sends the writes of each key in the order of the calls
requests.py, steps.py      the requests and replies, and the interface to the transport
transact.py                runs a transaction function until it commits; turns.py queues conflicting calls
holds.py                   keeps other writers from starving a transaction function
read_set.py, prefetch.py   the reads of a transaction function
scopes.py, unfinished.py   nested transaction functions, and work that escapes one
amounts.py                 adds whole amounts to decimal values
blocks.py                  the rules for `with` blocks, and for the objects that they provide
ranges.py                  scans and watches
tapes.py                   reads a tape with a scan and then a watch, and deletes its old entries
freshness.py               the proofs from which a mirror knows its age
identity.py                notices that the cluster has been replaced, as by a restore
history.py, retention.py   reads of earlier revisions, and the rules for keeping them
revert.py                  restores a prefix to an earlier revision
decoder.py, callbacks.py   calls into the program's codec and callbacks
retry_log.py               warnings about long waits and likely mistakes
background.py, event_loops.py, forks.py   support for threads, asyncio and fork
"""
