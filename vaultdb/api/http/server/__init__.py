"""The node's own HTTP server, on asyncio and httptools.

connection.py             parses the requests of one connection, and writes the responses
connections.py, state.py  all connections of a server, and what they share
request.py                a request, as the connection passes it to the handler
request_cache.py          recognizes repeated requests, so that the fast path need not parse them
wsgi.py, greenlets.py     run a WSGI application on the event loop, or in threads
loop_flask.py             the Flask classes for such an application
standalone.py             serves an application outside a node
"""
