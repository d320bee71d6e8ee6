"""The types that the gateway and both front ends share, and the `Node` interface between them. Nothing here does I/O.

node.py, awaitable_keys.py        the interface, and helpers that wrap its callbacks in futures
results.py, levels.py             the results of reads and writes, and consistency levels
operations.py, batches.py         builds commands, and executes batches
holds.py                          transactions that hold their keys after a conflict
idempotency.py                    exactly-once writes
ranges.py, scans.py, watches.py   ranges of keys, and how to read and watch them
history.py                        reads of earlier revisions
admin.py, token_requests.py       administrative requests
admin_replies.py                  their results
concurrency.py                    limits on concurrent requests, and their queues
chunks.py                         results that are streamed
errors.py, callbacks.py           small helpers
"""
