"""The counters of the storage process, since it started."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(slots=True)
class StorageCounters:
    commands_total: int = 0
    batches_total: int = 0
    """RocksDB write batches, one for each loop iteration that applied entries."""
    flushes_total: int = 0
    reads_total: int = 0
    read_keys_total: int = 0
    reads_expired_total: int = 0
    """Reads that arrived after their deadline."""
    reads_dropped_total: int = 0
    """Reads that were dropped because the wait queue was full."""
    scans_total: int = 0
    """Scan requests that were answered with a page or a count."""
    scan_keys_total: int = 0
    scans_expired_total: int = 0
    scans_refused_total: int = 0
    """Scans that were refused because the snapshot that they were reading had been released, or too many were
    running.
    """
    digests_dropped_total: int = 0
    replies_dropped_total: int = 0
    results_dropped_total: int = 0
    """Results that were dropped because the api was disconnected for too long."""
    proposals_unreadable_total: int = 0
    entries_foreign_total: int = 0
    """Entries that were streamed for the subscription of an earlier storage process."""
    gaps_total: int = 0
    messages_unreadable_total: int = 0
