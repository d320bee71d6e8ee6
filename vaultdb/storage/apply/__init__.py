"""The write path, from committed entries to their results.

Its modules are:

    entries     decodes log entries
    deferral    lets a follower without clients collect larger batches
    applier     runs them through the state machine, and writes them in batches
    results     sends the results to the api
    stalls      keeps a large transaction from causing timeouts and restarts
    throttle    pauses or slows writes when RocksDB falls behind
"""
