"""The api process of a node. It serves HTTP and the Redis protocol, and keeps nothing that a restart could lose.

A package imports only those above it in this list, and http/ and resp/ do not import each other.

    transport/     listening sockets, and the set of a server's connections
    model/         plain types and the `Node` interface; no I/O
    load/          counts requests by client, samples hot keys, and lists slow requests
    gateway/       implements `Node` with messages to the consensus and storage processes
    status/        the status page, metrics and health checks
    auth/          tokens, rights and the audit log
    extensions/    loads the users' Flask extensions, and guards the event loop against them
    http/          the HTTP server and its endpoints
    resp/          the Redis server and Lua scripts
    flask_app.py   `create_app` of earlier releases, as an adapter over the same blueprints
    local_node.py  completes the gateway to a `Node`
    process.py     assembles and runs everything
"""
