"""Passes requests to the node's consensus and storage processes, and returns their results as data.

gateway.py                              the entry point: admission control, and the routing of replies
writes.py, reads.py                     batch the writes and reads of keys
pending_writes.py, pending_reads.py     the records of writes and reads in flight
pacing.py                               lets small runs of writes grow while CPU time is short
gate.py                                 delays the writes to keys that a transaction holds
pieces.py                               replicates a large transaction in several commands
pages.py                                reads the pages of collections
scans/, watches/, history.py            ranges of keys, their changes, and earlier revisions
administration.py                       the entry point for administrative requests
backup.py, retention.py, archiving.py   some of those requests
space.py                                what takes up space, and compaction
readiness.py                            probes whether the node can serve
ipc/                                    messages to the other processes
counters.py, stages.py                  measurements
"""
