"""The storage process: it applies committed entries to RocksDB, and answers reads.

Start with `process`, the main loop. Each package imports only those listed above it:

    db/           RocksDB: the key layout, atomic writes, iterators, flushes and the value cache
    apply/        runs committed entries through the state machine, and sends their results
    history/      queries about earlier revisions, and the background jobs for retention rules and purges
    integrity/    state hashes, and the scrubber that looks for damaged files
    reads/        dispatches the api's requests: reads, scans, polls for changes, history queries
    snapshots/    creates, installs and inspects checkpoints of the database

`counters` holds the statistics that several of them update. `background` runs the work that sets its own pace.
"""
