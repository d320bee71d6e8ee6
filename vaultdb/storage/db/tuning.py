"""RocksDB's options, and the reasons for them. `python -m bench large-data` measures their effect.

RocksDB's memory does not grow with the number of keys. It consists of:

    - `block_cache_bytes` of file blocks, including indexes and filters. These are partitioned into 4 KiB pieces,
      because whole ones are as large as a cache shard and evict each other (146 µs instead of 60 for a get among
      10 million keys).
    - Memtables of `memtable_bytes`: one that is filling, one that is being flushed, and at most two more before
      writes are paused (apply/throttle.py).
    - A few KiB for each of at most `_OPEN_FILES_MAX` open files.

Unordered writes gain nothing with a single writer, and pipelined writes gain nothing without RocksDB's log, so both
stay off.
"""

from __future__ import annotations

import resource

import rocksdict

from vaultdb import limits
from vaultdb.config import StorageSettings

_MEMTABLE_HEADROOM = 4
"""RocksDB flushes by itself once a memtable exceeds `memtable_bytes` by 1 / _MEMTABLE_HEADROOM of that size. This
margin lets our own Flusher act first, unless it is paused.
"""
WRITE_BUFFERS_MAX = 4
_OPEN_FILES_MAX = 16_384
_OTHER_OPEN_FILES = 124
"""The part of the process's limit on open files that RocksDB leaves for sockets and logs."""
_BACKGROUND_JOBS = 2
_LEVEL0_FILES = 12
"""The number of level 0 files (flushed memtables) that are compacted together.

A few large compactions write a third less than many small ones. 16 would save more, but each file is one more filter to
check when a read misses. Universal compaction also writes less, but needs twice the disk space while it runs.
"""
LEVEL0_FILES_SLOW = 28
LEVEL0_FILES_STOP = 40
_BASE_LEVEL_BYTES = 32 * limits.MIB
"""The maximum size of the level into which level 0 is compacted, except during a bulk load.

Every flushed file spans all kinds of record (layout.py), so compacting it rewrites this whole level, however little it
contains. In the levels below, only the files around the changed keys are rewritten.
"""
BULK_FLUSHES = 3
"""The number of consecutive large flushes that count as a bulk load."""
_TABLE_BYTES = 8 * limits.MIB
"""Small files limit how much unchanged data is rewritten with a change, and let successive backups share more files."""
_OVERLAP_TABLES_MAX = 6
"""A file is split so that it overlaps at most about this many files of the next level. Otherwise, a small file with a
few distant keys would cause all the data between them to be rewritten.
"""
_LARGEST_TABLE_BYTES = 64 * limits.MIB
"""The size of the files that releases before 0.4.0 wrote. Such a file remains until keys in its range change."""
MERGE_BYTES = 11 * _LARGEST_TABLE_BYTES
"""The size of a compaction below the first two levels: one table, and about ten that it overlaps in the next level."""
MANUAL_MERGE_BYTES = 2 * 25 * _LARGEST_TABLE_BYTES
"""The most bytes that a manually requested compaction merges at once, below RocksDB's first two levels. The limit is
approached only with files from releases before 0.4.0, each of which may overlap 25 others in the next level.
"""
_DELETIONS_MAX = 24_576
_DELETIONS_WINDOW = 32_768
"""A file is compacted at once if _DELETIONS_MAX of this many consecutive entries are tombstones.

Otherwise an iterator would spend about 5 ms skipping them in each such file. With a lower threshold, a few deletions
between two flushes would compact a whole level.
"""
_DELETIONS_RATIO = 1.0
"""A file that contains only tombstones is also compacted at once. RocksDB would otherwise neglect it because it is
tiny, and large deleted records below it, such as trimmed history, would stay on the disk.
"""
_INDEX_RESTART_INTERVAL = 16
"""Only one in this many index entries is stored in full. The others are delta-encoded, to save block cache."""
_MANIFEST_BYTES_MAX = 16 * limits.MIB
"""The size at which RocksDB starts a new MANIFEST. That file grows with every flush, and is part of every backup."""
_DIAGNOSTICS_FILE_BYTES = 1 * limits.MIB
_DIAGNOSTICS_FILES_MAX = 2


def options(
    settings: StorageSettings, *, may_create: bool, auto_compaction: bool, in_memory: bool = False
) -> rocksdict.Options:
    """Return the options for opening a database. Without `may_create`, a missing database is an error."""
    table = rocksdict.BlockBasedOptions()
    table.set_format_version(5)
    table.set_bloom_filter(settings.bloom_bits_per_key, block_based=False)
    table.set_block_cache(rocksdict.Cache(settings.block_cache_bytes))
    table.set_index_type(rocksdict.BlockBasedIndexType.two_level_index_search())
    table.set_index_block_restart_interval(_INDEX_RESTART_INTERVAL)
    table.set_partition_filters(True)
    table.set_cache_index_and_filter_blocks(True)
    table.set_pin_top_level_index_and_filter(True)
    table.set_pin_l0_filter_and_index_blocks_in_cache(True)

    options = rocksdict.Options(raw_mode=True)
    if in_memory:
        options.set_env(rocksdict.Env.mem_env())
    options.create_if_missing(may_create)
    options.set_paranoid_checks(True)
    options.enable_statistics()
    options.set_stats_dump_period_sec(0)
    options.set_block_based_table_factory(table)
    options.set_max_open_files(_open_files_max())
    options.set_max_manifest_file_size(_MANIFEST_BYTES_MAX)

    options.set_write_buffer_size(settings.memtable_bytes + settings.memtable_bytes // _MEMTABLE_HEADROOM)
    options.set_max_write_buffer_number(WRITE_BUFFERS_MAX)
    options.set_max_background_jobs(_BACKGROUND_JOBS)
    options.set_bytes_per_sync(limits.MIB)

    options.set_level_compaction_dynamic_level_bytes(True)
    options.set_level_zero_file_num_compaction_trigger(_LEVEL0_FILES)
    options.set_level_zero_slowdown_writes_trigger(LEVEL0_FILES_SLOW)
    options.set_level_zero_stop_writes_trigger(LEVEL0_FILES_STOP)
    options.set_target_file_size_base(_TABLE_BYTES)
    options.set_max_compaction_bytes(_OVERLAP_TABLES_MAX * _TABLE_BYTES)
    options.set_max_bytes_for_level_base(_BASE_LEVEL_BYTES)
    options.set_compression_type(rocksdict.DBCompressionType.lz4())  # zstd makes a put a quarter slower
    options.set_disable_auto_compactions(not auto_compaction)
    options.add_compact_on_deletion_collector_factory(_DELETIONS_WINDOW, _DELETIONS_MAX, _DELETIONS_RATIO)

    options.set_max_log_file_size(_DIAGNOSTICS_FILE_BYTES)
    options.set_keep_log_file_num(_DIAGNOSTICS_FILES_MAX)
    return options


def is_bulk_flush(size_bytes: int, deletions: int) -> bool:
    """Return whether a memtable is large, and has too few tombstones for its file to be compacted at once."""
    return size_bytes >= _BASE_LEVEL_BYTES // 2 and deletions < _DELETIONS_MAX


def base_level_bytes(memtable_bytes: int, *, is_bulk_load: bool) -> int:
    """Return the maximum size of the level into which level 0 is compacted.

    RocksDB compacts level 0 as soon as it outgrows that level. With the usual size, a bulk load would be compacted one
    file at a time, which doubles its disk writes.
    """
    return max(_BASE_LEVEL_BYTES, _LEVEL0_FILES * memtable_bytes if is_bulk_load else 0)


def read_options(high: bytes, *, skipped_max: int, fill_cache: bool) -> rocksdict.ReadOptions:
    """Return the options for an iterator over the keys below `high`. Unless `skipped_max` is 0, the iterator stops with
    an error after that many consecutive tombstones and old versions.

    The block cache first evicts the blocks that were read only once, so a scan does not displace frequently used ones.
    """
    options = rocksdict.ReadOptions()
    options.set_iterate_upper_bound(high)
    options.set_max_skippable_internal_keys(skipped_max)
    options.fill_cache(fill_cache)  # type: ignore[call-arg]  # it takes one, whatever its stub says
    options.set_verify_checksums(True)
    return options


def _open_files_max() -> int:
    allowed, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    if allowed == resource.RLIM_INFINITY:
        return _OPEN_FILES_MAX
    return min(_OPEN_FILES_MAX, max(allowed // 2, allowed - _OTHER_OPEN_FILES))
