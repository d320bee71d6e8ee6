"""The counters of the storage process, since it started."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(slots=True)
class StorageCounters:
    commands_total: int = 0
    batches_total: int = 0
    """The number of write batches that have been passed to RocksDB."""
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
    """The number of scans that were refused, either because their database snapshot had been released or because too
    many scans were running.
    """
    digests_dropped_total: int = 0
    replies_dropped_total: int = 0
    results_dropped_total: int = 0
    """Results that were dropped because the api was disconnected for too long."""
    proposals_unreadable_total: int = 0
    entries_foreign_total: int = 0
    """The number of log entries that were ignored because consensus had sent them to an earlier storage process."""
    gaps_total: int = 0
    messages_unreadable_total: int = 0
