"""The HTTP API: a Flask application, and the server that runs it on the event loop.

app.py                     creates the application, with its hooks, error handlers and extensions
blueprints/                the views
access.py                  authentication, and the decorators `requires` and `audited`
signature.py               validates a request against the annotations of its view
models/                    the shared models of queries and headers, and those of the replies
openapi.py, docs_page.py   generate /openapi.json and /docs from the views
handler.py                 connects the application to a node, and counts its requests
fast_path.py               answers the most frequent requests without Flask
operations/                the functions that the fast path shares with the views
protocol/                  parses and builds the parts of HTTP messages
server/                    connections, and the WSGI gateway
"""
