"""Checks that a restored database has the changes that a node's retention rules kept.

The state hash cannot cover these changes, because each node starts its rules and prunes at its own pace. The restored
database must therefore have at least the node's changes, apart from those that were pruned before its base backup.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Iterator
from typing import Any

from vaultdb import limits
from vaultdb.errors import CorruptData
from vaultdb.kv.encoding.retention import longest_prefix, prefix_ranges
from vaultdb.storage.db.engine import Engine
from vaultdb.storage.db.layout import RETAINED_VALUE, parse_retained_key, retained_key, retained_range
from vaultdb.storage.db.retention import UNKNOWN
from vaultdb.wire.codec import pack, unpack


def listing(engine: Engine) -> Iterator[Any]:
    """Describe the readable retained changes, in items that msgpack can encode.

    The first item maps each prefix to the revision from which its history is complete. Each further item is the RocksDB
    key of a change, with a checksum of its value.
    """
    complete = engine.retention.complete
    yield {prefix: since for prefix, since in complete.items() if since is not None}
    purging = {purge.key for purge in engine.purges}
    for start, end, prefix in prefix_ranges(complete):
        if prefix is None or (since := complete[prefix]) is None:
            continue
        finished = None
        for row, packed in engine.iterate(*retained_range(start, end)):
            key, revision = parse_retained_key(row)
            if key == finished or key in purging or key.startswith(limits.MESSAGE_PREFIX):
                continue
            if revision <= since:  # This is the key's state when the rule began. Older changes await pruning.
                finished = key
            if packed != UNKNOWN and (revision > since or unpack(packed)[RETAINED_VALUE] is not None):
                yield row, _checksum(packed)


def check_contains(engine: Engine, base_revision: int, expected: Iterable[Any]) -> None:
    """Raise CorruptData unless `engine` has the changes in `expected`, which is a `listing` at the same log index.
    `engine` was restored from a base backup at `base_revision`.
    """
    items = iter(expected)
    starts: dict[bytes, int] = next(items)
    for prefix, since in starts.items():
        restored = _since(engine.retention.complete, prefix)
        if restored is None or restored > max(since, base_revision):
            raise CorruptData(
                f"the restored history is incomplete: a retention rule requires all changes since revision {since},"
                " but the oldest ones are missing"
            )
    for row, checksum in items:
        (packed,) = engine.rows((row,))
        if packed is not None and packed != UNKNOWN and _checksum(packed) == checksum:
            continue
        key, revision = parse_retained_key(row)
        if packed is not None or revision > base_revision or not _was_pruned(engine, key, revision, starts):
            problem = "is missing" if packed in (None, UNKNOWN) else "differs from the cluster's copy"
            raise CorruptData(f"the restored history is incomplete: the change at revision {revision} {problem}")


def _was_pruned(engine: Engine, key: bytes, revision: int, starts: dict[bytes, Any]) -> bool:
    """Return whether a missing change predates the history that `engine` claims to have for its key."""
    since = _since(engine.retention.complete, key) or 0
    if revision <= since and since > (_since(starts, key) or 0):
        return True
    marker = retained_key(key, 0)
    older, _ = engine.take(retained_key(key, revision), marker + b"\x00", 1, limits.MIB)
    return older == [(marker, UNKNOWN)]


def _since(complete: dict[bytes, int | None], key: bytes) -> int | None:
    prefix = longest_prefix(complete, key)
    return None if prefix is None else complete[prefix]


def _checksum(packed: bytes) -> bytes:
    """Return a checksum of a change's value. Its time and author are missing if a new rule copied the value."""
    return hashlib.blake2b(pack(unpack(packed)[RETAINED_VALUE]), digest_size=8).digest()
