"""How RocksDB is set up, and why. `python -m bench.perf.many_keys` measures it.

Memory. RocksDB holds

- `block_cache_bytes` of file blocks, indexes and filters among them: these are cut into pieces of 4 KiB, because whole
  they are as large as a shard of the cache and push each other out (146 µs for a get of 10 million keys, not 60);
- memtables of `memtable_bytes`: one that fills, one that is being flushed, and at most two more before writes are held
  back (storage/apply/throttle.py);
- some KiB for each open file, of which there are at most `_OPEN_FILES_MAX`.

So its memory does not grow with the number of keys. Unordered writes gain nothing with one writer, pipelined ones
nothing without RocksDB's log; both stay off.
"""

from __future__ import annotations

import rocksdict

from vaultdb import limits
from vaultdb.config import StorageSettings

_MEMTABLE_HEADROOM = 4
"""RocksDB flushes by itself a quarter above `memtable_bytes`: the Flusher comes first, unless it may not."""
WRITE_BUFFERS_MAX = 4
_OPEN_FILES_MAX = 900
"""With all else that its process opens, within the 1,024 that are the most on some systems."""
_BACKGROUND_JOBS = 2
_LEVEL0_FILES = 12
"""So many flushed memtables are merged into the next level together, which is as large as they are: few and large
merges cost a third less writing than many small ones. 16 would save more, but each is one more filter to ask in a read
that misses. Universal compaction writes less, too, and needs twice the space while it merges.
"""
LEVEL0_FILES_SLOW = 28
LEVEL0_FILES_STOP = 40
_TABLE_BYTES = 64 * limits.MIB
MERGE_BYTES = 11 * _TABLE_BYTES
"""Below the first two levels one table is merged with those that it overlaps in the next one, about ten."""
_DELETIONS_MAX = 24_576
_DELETIONS_WINDOW = 32_768
"""A file where so many of that many entries in a row are deletions is merged at once, so that a walk does not have to
skip many in one go: some 5 ms for each such file. Lower, a few deletions between two flushes would merge a whole level.
"""
_DELETIONS_RATIO_OFF = 0.0
_DIAGNOSTICS_FILE_BYTES = 1 * limits.MIB
_DIAGNOSTICS_FILES_MAX = 2


def options(
    settings: StorageSettings, *, may_create: bool, auto_compaction: bool, in_memory: bool = False
) -> rocksdict.Options:
    """`may_create`: a database that is not there is made; otherwise that is an error. `auto_compaction`: from the
    start.
    """
    table = rocksdict.BlockBasedOptions()
    table.set_format_version(5)
    table.set_bloom_filter(settings.bloom_bits_per_key, block_based=False)
    table.set_block_cache(rocksdict.Cache(settings.block_cache_bytes))
    table.set_index_type(rocksdict.BlockBasedIndexType.two_level_index_search())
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
    options.set_max_open_files(_OPEN_FILES_MAX)

    options.set_write_buffer_size(settings.memtable_bytes + settings.memtable_bytes // _MEMTABLE_HEADROOM)
    options.set_max_write_buffer_number(WRITE_BUFFERS_MAX)
    options.set_max_background_jobs(_BACKGROUND_JOBS)
    options.set_bytes_per_sync(limits.MIB)

    options.set_level_compaction_dynamic_level_bytes(True)
    options.set_level_zero_file_num_compaction_trigger(_LEVEL0_FILES)
    options.set_level_zero_slowdown_writes_trigger(LEVEL0_FILES_SLOW)
    options.set_level_zero_stop_writes_trigger(LEVEL0_FILES_STOP)
    options.set_target_file_size_base(_TABLE_BYTES)
    options.set_max_bytes_for_level_base(_LEVEL0_FILES * settings.memtable_bytes)
    options.set_compression_type(rocksdict.DBCompressionType.lz4())  # zstd costs a quarter more time for a put
    options.set_disable_auto_compactions(not auto_compaction)
    options.add_compact_on_deletion_collector_factory(_DELETIONS_WINDOW, _DELETIONS_MAX, _DELETIONS_RATIO_OFF)

    options.set_max_log_file_size(_DIAGNOSTICS_FILE_BYTES)
    options.set_keep_log_file_num(_DIAGNOSTICS_FILES_MAX)
    return options


def uncached_read_options() -> rocksdict.ReadOptions:
    """For walks over everything: what is used often stays in the block cache."""
    options = rocksdict.ReadOptions()
    options.fill_cache(False)  # type: ignore[call-arg]  # it takes one, whatever its stub says
    options.set_verify_checksums(True)
    return options
