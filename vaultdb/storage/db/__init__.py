"""The database: RocksDB, and everything that goes into the same atomic batch as the data.

Its modules are:

    engine                 opens, reads and writes RocksDB; start here
    layout, tuning         the format of keys and values, and RocksDB's options
    iterators              range reads, and consistent views
    empty_ranges           a cache that lets range reads skip deleted keys
    event_history          the latest revisions, for watches and history queries
    retention, purge       the changes that retention rules keep, and the requests to erase old values
    revision_index         the index of the retained changes by revision
    cached_store, cache    the engine behind the node's cache, as the state machine's Store
    cache_cleaner          keeps live values in the cache while writes cycle through it
    flusher, compaction    when RocksDB flushes and compacts; both check `disk_space`
    full_compaction        rewrites the whole database on request
    key_count, statistics  a sample of the keys, and figures for /status
    disk_usage             the sizes of a node's files
"""
