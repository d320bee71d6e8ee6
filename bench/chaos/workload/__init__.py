"""The operations that the clients of a chaos run send, each with the model that its results are checked against.

`base` has the base classes, and `mix` sets the weight of each operation. The other modules define the operations:
`reads`, `writes`, `leases`, `locks`, `tapes`, and `historical` for reads of earlier revisions. `hot_keys` is a
separate load that keeps read leases in use on all nodes, and `feed` is one that checks the order of a client's
concurrent puts.
"""
