"""The operations that the clients of a chaos run send, each with the model that its results are checked against.

`base` has the base classes, and `mix` sets the weight of each operation. The other modules define the operations:
`reads`, `writes`, `leases`, `locks`, `tapes`, `bookings` for codecs and reverts, `transact` for transaction functions,
and `historical` for reads of earlier revisions. Some loads are separate from the mix: `hot_keys` keeps read leases in
use on all nodes, `feed` checks the order of a client's concurrent puts, `conflated` publishes with `client.feed()`,
`queued` checks asynchronous writes, `collections` uses Redis collections as queues, `scripts` books orders, some in
large commits, at a price that keeps changing, `expiring` increments counters after their deadline,
`pipelines` mixes Redis commands, and `limited` exceeds the limit of a token. Only presets
use `redis_py`, for that library's lock and WATCH.
"""
