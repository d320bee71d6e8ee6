"""The transports over which the clients of a chaos run send their requests.

`base` defines the interface and the retries, `http`, `native` and `client` implement it, and `registry` names them.
`sentinel` adds the lookup of a master to `native`.
"""
