"""The logic that Client and AsyncClient share. It yields steps, and leaves all I/O to `_transport`.

calls.py                   turns the arguments of a call into a request, and the reply into a result
requests.py, steps.py      the requests and replies, and the interface to the transport
decoder.py                 calls the program's codec
sending/                   chooses a node, orders the writes, and retries
reading/                   scans, watches and tapes
revisions/                 history, retention and reverts
transactions/              transaction functions
runtime/                   threads, event loops, forks, `with` blocks, callbacks and warnings
"""
