"""Converts RocksDB's statistics into plain numbers. They are cheap enough to collect every second."""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache

_PROPERTIES = {
    "sst_bytes": "rocksdb.live-sst-files-size",
    "memtable_bytes": "rocksdb.cur-size-all-mem-tables",
    "block_cache_bytes": "rocksdb.block-cache-usage",
    "table_readers_bytes": "rocksdb.estimate-table-readers-mem",
    "pending_compaction_bytes": "rocksdb.estimate-pending-compaction-bytes",
    "compaction_pending": "rocksdb.compaction-pending",
    "running_flushes": "rocksdb.num-running-flushes",
    "running_compactions": "rocksdb.num-running-compactions",
    "background_errors": "rocksdb.background-errors",
    "write_stopped": "rocksdb.is-write-stopped",
    "write_delayed_to_bytes_per_s": "rocksdb.actual-delayed-write-rate",
}
_TICKERS = {
    "rocksdb.flush.write.bytes": "flushed_bytes",
    "rocksdb.compact.write.bytes": "compacted_bytes",
    "rocksdb.stall.micros": "write_stall_us",
}
LEVELS = 7
_LEVEL_MB = 1 << 20


@lru_cache(maxsize=1)
def level_bytes(levelstats: str) -> list[int]:
    """Return the bytes on each level, from RocksDB's "levelstats" table. The table rounds to whole megabytes, so one
    megabyte is added to each level that has files.
    """
    found = [0] * LEVELS
    for line in levelstats.splitlines():
        words = line.split()
        if len(words) == 3 and words[0].isdecimal():
            level, files, megabytes = map(int, words)
            found[level] = (megabytes + 1) * _LEVEL_MB if files else 0
    return found


def collect(property_: Callable[[str], int | None], tickers: str, written_bytes: int) -> dict[str, int | float]:
    """Return RocksDB's statistics by name. All totals count from when the database was opened.

    `property_` reads a RocksDB property, `tickers` is RocksDB's statistics dump, and `written_bytes` is the size of all
    write batches. `write_amplification` is the bytes written to files for each of those bytes, or 0 before the first
    flush.
    """
    figures: dict[str, int | float] = {
        name: property_(property_name) or 0 for name, property_name in _PROPERTIES.items()
    }
    figures |= {f"level{level}_files": property_(f"rocksdb.num-files-at-level{level}") or 0 for level in range(LEVELS)}
    for ticker, name in _TICKERS.items():
        figures[name] = int(tickers.partition(f"{ticker} COUNT : ")[2].partition("\n")[0] or 0)
    figures["written_bytes"] = written_bytes
    stored_bytes = figures["flushed_bytes"] + figures["compacted_bytes"]
    figures["write_amplification"] = round(stored_bytes / written_bytes, 2) if written_bytes else 0.0
    return figures
