"""All nodes hash their state at the same log index, however its entries arrive."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.storage.databases import entry, open_engine
from tests.storage.integrity.test_digest import digest_of
from vaultdb import limits
from vaultdb.kv import commands
from vaultdb.kv.machine import AppliedPosition, StateMachine
from vaultdb.runtime.clock import NS_PER_S
from vaultdb.storage.apply.applier import Applier
from vaultdb.storage.counters import StorageCounters
from vaultdb.storage.db.cache import ValueCache
from vaultdb.storage.db.cached_store import CachedStore
from vaultdb.storage.integrity.state_hashes import StateHasher

HOUR_MS = 3_600_000


@pytest.mark.parametrize("together", [1, 4, 20])
def test_the_state_is_hashed_after_the_first_entry_of_each_hour(tmp_path: Path, together: int) -> None:
    """Planted bug: the hash covers everything applied so far, which depends on how many entries arrived in one
    message.
    """
    engine = open_engine(tmp_path / "db")
    applier = Applier(StateMachine(CachedStore(engine, ValueCache(1 << 20))), 0, StorageCounters())
    hashes = StateHasher(engine, enabled=True)
    stamps = [HOUR_MS - 7 + index for index in range(1, 21)]  # Entry 7 is the first of its hour.
    payloads = [entry(commands.put([(b"%d" % at, b"v")]), stamp_ms=stamp) for at, stamp in enumerate(stamps)]
    for first in range(0, 20, together):
        applier.apply(first + 1, payloads[first : first + together])
        while True:
            is_at_mark = applier.is_at_hash_point
            applier.write()
            if is_at_mark:
                hashes.begin(0)
                expected = digest_of(engine)
            if not applier.has_backlog:
                break
            applier.apply_backlog()
    for second in range(10):
        hashes.advance(second * NS_PER_S)
    assert hashes.statistics() == [{"applied_index": 7, "digest": expected}]
    hashes.close()
    engine.close()


def test_hashing_can_be_disabled_and_runs_in_slices(tmp_path: Path) -> None:
    engine = open_engine(tmp_path / "db")
    engine.write({b"%d" % at: (b"v", at) for at in range(3 * limits.STEP_ROWS)}, AppliedPosition(1, 1, 0))
    off = StateHasher(engine, enabled=False)
    off.begin(0)
    off.advance(0)
    hashes = StateHasher(engine, enabled=True)
    hashes.begin(0)
    hashes.advance(0)
    hashes.advance(1)  # too early for the next slice
    hashes.begin(1)  # A hash is already in progress.
    assert (off.statistics(), hashes.statistics()) == ([], [])
    for second in range(1, 10):
        hashes.advance(second * NS_PER_S)
    assert len(hashes.statistics()) == 1
    engine.close()


def test_an_abandoned_hash_is_not_reported(tmp_path: Path) -> None:
    engine = open_engine(tmp_path)
    hashes = StateHasher(engine, enabled=True)
    hashes.begin(0)
    hashes.close()
    engine.close()
    hashes.advance(NS_PER_S)
    assert hashes.statistics() == []
