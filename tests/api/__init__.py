"""Tests of the api process. Contract tests run against Flask, the node's own HTTP server and a real process, which must
all respond alike.

    backends      in-memory consensus and storage, with recorded messages and faults
    node          the real gateway over those backends, in the test's event loop
    served_node   that node with tokens and both client ports
    frontends     the HTTP API of that node as blocking calls, with or without the fast path
    server        a real api process over those backends
    links         the real gateway between links that the test scripts
    ranges        the same, with real storage behind one link, for scans and watches
    conversation  in-memory connections and their HTTP client; the Redis client is in resp/client.py
    described     checks of requests and responses against /openapi.json
"""
