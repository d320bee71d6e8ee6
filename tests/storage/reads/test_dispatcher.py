"""Long requests run in slices: small ones overtake them, and each still sees a single state."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import astuple

from vaultdb import limits
from vaultdb.config import StorageSettings
from vaultdb.kv import commands
from vaultdb.kv.machine import StateMachine
from vaultdb.runtime.slices import Scheduler
from vaultdb.storage.background import NEVER_NS
from vaultdb.storage.counters import StorageCounters
from vaultdb.storage.db.cache import ValueCache
from vaultdb.storage.db.cached_store import CachedStore
from vaultdb.storage.db.engine import Engine
from vaultdb.storage.db.key_count import NAME_BYTES_MAX
from vaultdb.storage.history.purge_job import PurgeJob
from vaultdb.storage.integrity import digest
from vaultdb.storage.reads import pages, usage, values
from vaultdb.storage.reads.dispatcher import ReadDispatcher
from vaultdb.wire import ipc
from vaultdb.wire.codec import pack, unpack

KEYS = [b"%04d" % number for number in range(2_000)]


class Storage:
    def __init__(self, engine: Engine) -> None:
        self.engine = engine
        self.store = CachedStore(engine, ValueCache(limits.MIB))
        self.machine = StateMachine(self.store)
        self.scheduler = Scheduler()
        self.replies: list[ipc.Message] = []
        self.reads = ReadDispatcher(
            machine=self.machine,
            store=self.store,
            engine=engine,
            counters=StorageCounters(),
            reply=self.replies.append,
            scheduler=self.scheduler,
            first_view=1,
            pinned_bytes_max=limits.GIB,
            has_free_space=lambda: True,
        )

    def write(self, value: bytes) -> None:
        self.machine.begin(self.machine.applied_index + 1, 0)
        self.machine.apply([[1, unpack(pack(commands.put([(key, value) for key in KEYS])))]])
        self.machine.write()

    def send(self, kind: type[ipc.Message], *fields: Any, deadline_ns: int = NEVER_NS) -> None:
        assert self.reads.handle(kind(1, 1, *((0, 0, deadline_ns, *fields) if fields else ())), 0)

    def iterate(self, count: int = 1, now_ns: int = 0) -> None:
        for _ in range(count):
            self.reads.advance(now_ns)
            self.scheduler.run_slice()


@pytest.fixture
def storage(tmp_path: Path) -> Iterator[Storage]:
    storage = Storage(Engine(tmp_path, StorageSettings()))
    storage.write(b"secret")
    yield storage
    storage.reads.close()
    storage.engine.close()


def test_a_small_read_overtakes_long_requests_and_all_of_them_end(storage: Storage) -> None:
    storage.send(ipc.Read, KEYS)
    storage.send(ipc.Scan, 0, b"", b"", len(KEYS), 0, 0)
    storage.send(ipc.HistoryQuery, ipc.KEYS, b"", b"", 1, ipc.NOW, len(KEYS))
    storage.send(ipc.Usage, b"", b"", b"/", False, 10)
    storage.send(ipc.Digest)
    storage.iterate(10)
    storage.send(ipc.Read, KEYS[:1])
    assert [reply.values for reply in storage.replies] == [[(b"secret", 1)]]
    storage.iterate(50)
    assert len(storage.replies) == 6
    assert not storage.scheduler.busy


@pytest.mark.parametrize(
    ("value", "fitting"), [(b"public", 1_500), (b"", 2_000), (bytes(84), 330)], ids=["same", "smaller", "larger"]
)
@pytest.mark.parametrize("slices_before", [1, 4])
def test_a_large_read_shows_one_state_and_fits_into_a_message(
    storage: Storage, monkeypatch: pytest.MonkeyPatch, value: bytes, fitting: int, slices_before: int
) -> None:
    monkeypatch.setattr(values, "_VALUES_BYTES_MAX", 33_000)
    storage.send(ipc.Read, KEYS)
    storage.iterate(slices_before)
    storage.write(value)
    storage.iterate(20)
    assert storage.replies == [ipc.Values(1, 1, 2, 2, [(value, 2)] * fitting)]
    assert not storage.store.tracked


def test_a_large_read_is_dropped_at_its_deadline(storage: Storage) -> None:
    storage.send(ipc.Read, KEYS, deadline_ns=5)
    storage.send(ipc.Read, KEYS[1_000:])
    storage.iterate()
    storage.iterate(20, now_ns=5)
    assert ([len(reply.values) for reply in storage.replies], storage.reads.reads_expired) == ([1_000], 1)


def test_a_query_starts_again_after_a_purge_that_ended_before_its_turn(storage: Storage) -> None:
    storage.write(b"public")
    storage.send(ipc.HistoryQuery, ipc.VERSIONS, KEYS[0], KEYS[1], ipc.NOW, ipc.NOW, 10)
    position = storage.engine.position()._replace(applied_index=3, revision=3)
    storage.store.write({limits.PURGE_KEY: (KEYS[0], 3)}, position, events=[(3, 0, [limits.PURGE_KEY, KEYS[0]])])
    storage.scheduler.add("purge", PurgeJob(storage.engine).advance)
    storage.iterate(20)
    assert "public" in str(storage.replies)
    assert "secret" not in str(storage.replies)


def test_requests_for_the_state_hash_beyond_the_limit_are_dropped(storage: Storage) -> None:
    for _ in range(digest._REQUESTS_WAITING_MAX + 1):
        storage.send(ipc.Digest)
    storage.iterate(50)
    assert len(storage.replies) == digest._REQUESTS_WAITING_MAX


def test_a_usage_query_is_dropped_at_its_deadline(storage: Storage) -> None:
    storage.send(ipc.Usage, b"", b"", b"/", False, 10, deadline_ns=5)
    storage.iterate(20, now_ns=5)
    assert (storage.replies, storage.scheduler.busy) == ([], False)


def test_closing_during_long_requests_releases_the_database(storage: Storage, tmp_path: Path) -> None:
    storage.send(ipc.Usage, b"", b"", b"/", False, 10)
    storage.send(ipc.Digest)
    storage.iterate(2)
    storage.reads.close()
    storage.engine.close()
    storage.engine = Engine(tmp_path, StorageSettings())
    storage.iterate(20)
    assert storage.replies == []


def test_reads_of_pages_are_limited_in_size_and_in_views(storage: Storage, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pages, "_REPLY_BYTES", 1)
    monkeypatch.setattr(limits, "VIEWS_MAX", 1)
    for view in (0, 0, 99):
        storage.send(ipc.ReadPages, view, True, KEYS[:2])
    assert [(reply.view, reply.found) for reply in storage.replies] == [
        (1, [(b"secret", 1)]),
        (ipc.BUSY_VIEWS, []),
        (ipc.NO_VIEW, []),
    ]


@pytest.mark.parametrize(
    ("is_sampled", "padding", "accuracy"),
    [(True, 0, ipc.EXACT), (True, NAME_BYTES_MAX, ipc.ESTIMATE), (False, 0, ipc.AT_LEAST)],
)
def test_a_usage_query_that_stops_inside_a_folder_reports_its_accuracy(
    storage: Storage, monkeypatch, is_sampled: bool, padding: int, accuracy
) -> None:
    monkeypatch.setattr(usage, "_WORK_MAX", 1)
    monkeypatch.setattr(limits, "STEP_ROWS", 100)
    storage.engine.write({b"a/b/" + key + bytes(padding): (b"", 1) for key in KEYS[:150]}, storage.engine.position())
    storage.engine.key_count.is_complete = is_sampled
    storage.send(ipc.Usage, b"a/", b"", b"/", False, 10)
    storage.iterate(50)
    *_, report = astuple(storage.replies[0])
    assert (report["accuracy"], report["entries"]) == (accuracy, [(b"a/b/", True, 150, 150 * (8 + padding), accuracy)])
