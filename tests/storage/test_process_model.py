"""Scans, history, revisions and expiry times, as the api and consensus see them."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.processes import wait_until
from tests.storage.databases import apply_all, entry, open_engine, received_state
from tests.storage.db.test_event_history import everything
from tests.storage.harness import API_INSTANCE, PATIENCE_MS, StorageNode, in_ms
from tests.storage.integrity.test_digest import digest_of
from vaultdb import limits
from vaultdb.config import StorageSettings
from vaultdb.kv import commands
from vaultdb.kv.encoding.retention import PrefixRule, encode_rules
from vaultdb.kv.machine import StateMachine
from vaultdb.runtime.clock import monotonic_ns
from vaultdb.storage import process as process_module
from vaultdb.storage.apply.applier import Applier
from vaultdb.storage.counters import StorageCounters
from vaultdb.storage.db.engine import Engine
from vaultdb.storage.db.layout import retained_range, retained_revision
from vaultdb.storage.process import StorageProcess
from vaultdb.wire import ipc
from vaultdb.wire.history import SearchResult

NEVER_MS = 3_600_000
SOON_MS = 100


@pytest.fixture
def node() -> Iterator[StorageNode]:
    storage = StorageNode(flush_interval_ms=NEVER_MS)
    yield storage
    storage.close()


def put(key: bytes, value: bytes, **bound: int) -> commands.Command:
    return commands.put([(key, value)], **bound)


def others(*of: commands.Command, stamp_ms: int = 1) -> bytes:
    """Return an entry that originated on another node."""
    return entry(*of, origin=1, stamp_ms=stamp_ms)


def apply(node: StorageNode, first: int, *payloads: bytes) -> None:
    node.consensus.stream(first, list(payloads))
    node.consensus.expect_applied(first + len(payloads) - 1)


def scan(node: StorageNode, start: bytes, end: bytes, *, view: int = 0, flags: int = 0, keys_max: int = 10) -> int:
    return node.api.request(ipc.Scan, 0, 0, in_ms(PATIENCE_MS), view, start, end, keys_max, flags, 0)


def page(node: StorageNode, batch: int) -> list[Any]:
    """Return the reply to a scan: [applied_index, revision, view, rows, more, count, next]."""
    answered, *rest = node.api.expect(ipc.Page)
    assert answered == batch
    return rest


def history(node: StorageNode, first: int, deadline_ns: int | None = None, bytes_max: int = 1 << 20) -> int:
    return node.api.request(ipc.PollChanges, first, bytes_max, deadline_ns or in_ms(PATIENCE_MS))


def changes(node: StorageNode, batch: int) -> list[Any]:
    """Return the reply to a poll: [revision, oldest, events]."""
    answered, *rest = node.api.expect(ipc.Changes)
    assert answered == batch
    return rest


@pytest.mark.system
def test_a_read_waits_for_the_revision_that_its_session_has_seen(node: StorageNode) -> None:
    """Planted bug: the read waits only for the index, so the session reads a state from before its own write."""
    node.start()
    later = node.api.read(b"a", min_revision=2)
    sooner = node.api.read(b"a", min_revision=1)
    waiting_scan = node.api.request(ipc.Scan, 0, 2, in_ms(PATIENCE_MS), 0, b"", b"", 10, 0, 0)
    apply(node, 1, others(put(b"a", b"1")))
    assert node.api.values(sooner) == [1, 1, [[b"1", 1]]]
    apply(node, 2, others())
    assert node.api.status()["counters"]["reads_waiting"] == 2
    apply(node, 3, others(put(b"a", b"2")))
    assert node.api.values(later) == [3, 2, [[b"2", 2]]]
    assert page(node, waiting_scan) == [3, 2, 0, [[b"a", b"2", 2]], False, 1, b""]


@pytest.mark.system
def test_a_history_query_waits_for_its_index(node: StorageNode) -> None:
    node.start()
    waiting = node.api.request(ipc.HistoryQuery, 2, 0, in_ms(PATIENCE_MS), ipc.VALUE, b"a", b"a\0", 1, ipc.NOW, 1)
    apply(node, 1, others(put(b"a", b"1")))
    apply(node, 2, others(put(b"a", b"2")))
    assert node.api.expect(ipc.HistoryReply) == [
        waiting,
        2,
        2,
        1,
        SearchResult([[b"a", [b"1", 1], [b"2", 2]]]),
        [],
        False,
    ]


@pytest.mark.system
def test_a_read_returns_the_deadline_and_lease_of_a_value(node: StorageNode) -> None:
    node.start()
    apply(node, 1, others(put(b"a", b"1", ttl_ms=500), put(b"b", b"2"), stamp_ms=1_000))
    assert node.api.values(node.api.read(b"a", b"b")) == [1, 2, [[b"1", 1, 1_500, 0], [b"2", 2]]]


@pytest.mark.system
def test_pages_come_from_one_view_despite_concurrent_writes(node: StorageNode) -> None:
    node.start()
    apply(node, 1, others(commands.put([(b"key%02d" % number, b"old") for number in range(25)])))
    found: list[Any] = []
    view, start, more, index = 0, b"key", True, 1
    while more:
        applied, revision, view, rows, more, *_ = page(node, scan(node, start, b"kez", view=view, flags=ipc.KEEP))
        assert (applied, revision) == (1, 1)
        found += rows
        start = rows[-1][0] + b"\0"
        index += 1
        apply(node, index, others(put(b"key%02d" % (5 * index), b"new"), commands.delete([b"key24"])))
    assert found == [[b"key%02d" % number, b"old", 1] for number in range(25)]
    assert view == 0
    assert page(node, scan(node, b"key", b"kez", flags=ipc.COUNT_ONLY))[5] == 24
    view = page(node, scan(node, b"", b"", flags=ipc.KEEP | ipc.REVERSE))[2]
    assert node.api.status()["scans"]["views"] == 1
    node.api.raw(ipc.encode(ipc.Release(view)))
    assert page(node, scan(node, b"", b"", view=view))[2] == ipc.NO_VIEW
    assert node.api.status()["scans"]["views"] == 0


@pytest.mark.system
def test_a_poll_is_answered_on_the_next_apply_or_at_its_deadline(node: StorageNode) -> None:
    node.start()
    waiting = history(node, 1)
    apply(node, 1, others(), others(put(b"a", b"1"), stamp_ms=77))
    assert changes(node, waiting) == [1, 1, [[1, 77, [b"a", b"1"]]]]
    started_ns = monotonic_ns()
    assert changes(node, history(node, 2, in_ms(SOON_MS))) == [1, 1, []]
    assert (monotonic_ns() - started_ns) / 1e6 >= SOON_MS
    status = node.api.status()["history"]
    assert (status["oldest"], status["rows"], status["polls_waiting"], status["events_sent_total"]) == (1, 1, 0, 1)


@pytest.mark.long
@pytest.mark.system
def test_history_survives_a_kill_and_ends_where_the_state_does(node: StorageNode) -> None:
    """The history is the same after the replay, although the entries arrive in different batches.

    Planted bug: the history's extent is not loaded at startup, so every watch gets `compacted` after a restart.
    """
    entries: list[bytes] = []
    node.start()
    while not has_flushed_a_part(node):
        more = [
            others(put(b"key%d" % (number % 50), bytes(number % 200)), commands.delete([b"key%d" % (number % 7)]))
            for number in range(1_000)
        ]
        apply(node, len(entries) + 1, *more)
        entries += more
    before = all_events(node)
    node.kill()
    node.launch()
    applied, _ = node.consensus.expect_subscription()  # The killed process may still have reported a flush.
    assert 0 < applied < len(entries)
    revision, oldest, _ = changes(node, history(node, 1))
    assert (oldest, all_events(node)) == (1, before[:revision])
    for first in range(applied, len(entries), 333):
        node.consensus.stream(first + 1, entries[first : first + 333])
    node.consensus.expect_applied(len(entries))
    assert all_events(node) == before


def has_flushed_a_part(node: StorageNode) -> bool:
    """Return whether some entries are flushed, while the rest is not and is well below the memtable's limit of 1
    MiB.
    """
    status = node.api.status()
    applied, flushed = int(status["applied_index"]), int(status["flushed_index"])
    assert applied < 50_000, "nothing is ever flushed"
    memtable_bytes = int(status["rocksdb"]["memtable_bytes"])
    return 0 < flushed < applied and limits.MIB // 8 < memtable_bytes < limits.MIB * 3 // 4


def all_events(node: StorageNode) -> list[Any]:
    found: list[Any] = []
    while True:
        revision, oldest, events = changes(node, history(node, 1 + len(found), deadline_ns=1))
        assert oldest == 1
        found += events
        if not events:
            assert [event[0] for event in found] == list(range(1, revision + 1))
            return found


@pytest.mark.system
def test_an_installed_state_brings_its_history(node: StorageNode) -> None:
    """A watch that was at revision 2 continues at 3, although this node never applied that entry."""
    entries = [others(put(b"a", b"%d" % number)) for number in range(1, 9)]
    node.start()
    apply(node, 1, *entries[:2])
    view = page(node, scan(node, b"", b"", flags=ipc.KEEP, keys_max=1))[2]
    assert view == 0
    received_state(node.node.received_dir / "s1", entries[:6], scratch=node.directory / "scratch")
    node.consensus.order(ipc.Install, "s1", 6)
    node.consensus.expect_subscription()
    apply(node, 7, *entries[6:])
    revision, oldest, events = changes(node, history(node, 3))
    assert (revision, oldest, [event[0] for event in events]) == (8, 1, [3, 4, 5, 6, 7, 8])


@pytest.mark.long
@pytest.mark.system
def test_results_larger_than_a_message_come_in_several(node: StorageNode) -> None:
    """The entries arrive in one message, but take several loop iterations to apply.

    Planted bugs: all results are sent in one oversized message, so the api's socket closes and no client gets a reply;
    the remaining entries are applied only when another message arrives.
    """
    node.start()
    node.api.status()
    values = [(b"%d" % number, bytes(limits.VALUE_BYTES_MAX - 100)) for number in range(3)]
    apply(node, 1, others(commands.put(values)))
    read_all = commands.txn([], [commands.op_get(key) for key, _ in values])
    own = {"origin": 0, "instance_id": API_INSTANCE}
    node.consensus.stream(2, [entry(read_all, read_all, request=request, **own) for request in (1, 3, 5, 7)])
    found: list[Any] = []
    while len(found) < 8:
        rows = node.api.results()
        assert len(rows) <= 2
        found += rows
    assert [row[:2] for row in found] == [[request, ipc.DONE] for request in range(1, 9)]
    succeeded, results = found[-1][4]
    assert succeeded
    assert [value for value, _ in results] == [value for _, value in values]


def stop_the_timers(monkeypatch):
    now_ns = process_module.monotonic_ns()
    monkeypatch.setattr(process_module, "monotonic_ns", lambda: now_ns)


def test_no_request_waits_for_the_housekeeping_timer(node, monkeypatch):
    """Planted bug: a long request becomes a job only when housekeeping is due anyway."""
    stop_the_timers(monkeypatch)
    engine = Engine(node.node.database_dir, node.node.config.storage)
    storage = StorageProcess(node.node, engine, node.context)

    def expect(peer, kind):
        wait_until(lambda: storage.run_once() or peer.socket.poll(0), f"{kind} arrives")
        return peer.expect(kind)

    try:
        expect(node.consensus, ipc.Subscribe)
        requests = [
            (ipc.Values, ipc.Read, [b"a"] * 501),
            (ipc.Page, ipc.Scan, 0, b"", b"", 9, 0, 0),
            (ipc.Document, ipc.Usage, b"", b"", b"/", False, 9),
            (ipc.HistoryReply, ipc.HistoryQuery, ipc.VALUE, b"a", b"b", 1, ipc.NOW, 1),
        ]
        for index, (reply, request, *fields) in enumerate(requests, 1):
            node.api.request(request, index, 0, in_ms(PATIENCE_MS), *fields)
            storage.run_once()
            node.consensus.stream(index, [others(put(b"a", b"1"))])
            expect(node.api, reply)
        node.api.request(ipc.Digest)
        expect(node.api, ipc.DigestReply)
    finally:
        storage.close()
        engine.close()


def test_consensus_is_notified_immediately_of_an_earlier_deadline(
    node: StorageNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Reports triggered by time or by bytes are disabled here.

    Planted bug: the new deadline is sent only with the next regular report, so a key with a short TTL lives 100 ms too
    long.
    """
    stop_the_timers(monkeypatch)
    engine = Engine(node.node.database_dir, node.node.config.storage)
    storage = StorageProcess(node.node, engine, node.context)

    def turn_until(condition: Callable[[], object], what: str) -> None:
        def poll() -> object:
            storage.run_once()
            return condition()

        wait_until(poll, what)

    def reported_times(kind: type[ipc.Message]) -> list[int]:
        turn_until(lambda: node.consensus.socket.poll(0), "a report")
        node.consensus.expect(kind)
        return node.consensus.times

    def applied(index: int, *of: commands.Command, stamp_ms: int) -> None:
        node.consensus.stream(index, [others(*of, stamp_ms=stamp_ms)])
        turn_until(lambda: engine.position().applied_index == index, f"entry {index} is applied")
        storage.run_once()

    try:
        assert reported_times(ipc.Subscribe) == [0, 0]
        applied(1, put(b"plain", b"1"), stamp_ms=1_000)
        applied(2, put(b"plain", b"2"), stamp_ms=1_000)
        assert not node.consensus.socket.poll(0)
        applied(3, put(b"a", b"1", ttl_ms=500), stamp_ms=1_000)
        assert reported_times(ipc.Applied) == [1_000, 1_500]
        applied(4, put(b"b", b"1", ttl_ms=900), stamp_ms=1_000)
        assert not node.consensus.socket.poll(0), "that is later, and can wait"
        applied(5, put(b"c", b"1", ttl_ms=200), stamp_ms=1_000)
        assert reported_times(ipc.Applied) == [1_000, 1_200]
        applied(6, stamp_ms=1_199)
        assert len(engine.keys_in(b"", b"", 9)) == 4
        applied(7, stamp_ms=1_200)
        assert engine.keys_in(b"", b"", 9) == [b"a", b"b", b"plain"]
    finally:
        storage.close()
        engine.close()


def grouped(path: Path, entries: list[bytes], sizes: Callable[[], int]) -> Engine:
    """Return a replica that has applied the entries in batches whose sizes are given by `sizes`."""
    engine = open_engine(path)
    machine = StateMachine(engine)
    applier = Applier(machine, 0, StorageCounters())
    at = 0
    while at < len(entries):
        some = entries[at : at + sizes()]
        apply_all(applier, at + 1, some)
        at += len(some)
    return engine


def some_entries(count: int) -> list[bytes]:
    """Return entries with counters, transactions, and sessions, leases and TTLs that expire or end from time to
    time.
    """
    source = random.Random(12)
    generated, clock_ms = [], 1_000
    for number in range(count):
        key = b"key%d" % source.randrange(30)
        lease, session = source.randrange(1, 6), b"session%d" % source.randrange(5)
        clock_ms += source.randrange(200)
        generated.append(
            entry(
                *source.choices(
                    [
                        put(key, b"%d" % number),
                        put(key, b"short", ttl_ms=source.randrange(1, 2_000)),
                        put(key, b"leased", lease=lease),
                        commands.delete([key, b"key1"]),
                        commands.increment(b"counter%d" % source.randrange(3), source.randrange(-5, 9)),
                        commands.lease_grant(lease, source.randrange(100, 3_000)),
                        commands.lease_keep(lease),
                        commands.lease_revoke(lease),
                        commands.session_open(session, limits.SESSION_TTL_MS_MIN),
                        commands.session_close(session),
                        commands.delete_range(b"key1", b"key2", 3),
                        commands.txn(
                            [commands.compare_exists(key)], [commands.op_delete(key)], [commands.op_put(key, b"txn")]
                        ),
                    ],
                    k=source.randrange(4),
                ),
                stamp_ms=clock_ms,
            )
        )
    lasting = [commands.lease_grant(99, 5_000), put(b"a", b"leased", lease=99), put(b"b", b"short", ttl_ms=5_000)]
    generated.append(entry(*lasting, commands.session_open(b"fresh", limits.SESSION_TTL_MS_MIN), stamp_ms=clock_ms))
    return generated


@pytest.mark.long
def test_replicas_that_batch_differently_agree_on_sessions_and_leases(tmp_path: Path) -> None:
    """This compares the data, the bookkeeping rows and the events.

    Planted bug: the digest covers only the data, so replicas with different leases look equal until one expires.
    """
    entries = some_entries(1_500)
    source = random.Random(1)
    one, many = (
        grouped(tmp_path / "one", entries, lambda: 1),
        grouped(tmp_path / "many", entries, lambda: source.randrange(1, 40)),
    )
    assert one.position() == many.position()
    assert digest_of(one) == digest_of(many)
    assert everything(one, 1) == everything(many, 1)
    rows = one.rows_in(b"\x02", b"", 10_000)
    assert {key[:1] for key, _ in rows} == {b"\x02", b"\x03"}
    before = digest_of(many)
    key, row = rows[0]
    many.write({}, many.position(), {key: row + b"?"})
    assert digest_of(many) != before
    one.close()
    many.close()


def test_the_limits_of_history_are_settings() -> None:
    settings = StorageSettings()
    assert (settings.history_revisions, settings.history_bytes) == (100_000, 64 * limits.MIB)


def test_a_new_rule_retains_the_writes_that_directly_follow_it(node: StorageNode) -> None:
    """Planted bug: the rule's snapshot is taken in a later slice, so the changes until then are discarded."""
    engine = Engine(node.node.database_dir, node.node.config.storage)
    storage = StorageProcess(node.node, engine, node.context)

    def run_until(condition: Callable[[], object], what: str) -> None:
        def poll() -> object:
            storage.run_once()
            return condition()

        wait_until(poll, what)

    try:
        run_until(lambda: node.consensus.socket.poll(0), "a subscription")
        node.consensus.expect(ipc.Subscribe)
        run_until(lambda: not storage._scheduler.busy, "the jobs that were due at startup end")
        rule = entry((commands.PUT, [limits.RETENTION_KEY, encode_rules([PrefixRule(b"a")])]), origin=1)
        node.consensus.stream(1, [others(put(b"a", b"1")), rule, others(put(b"a", b"2"), put(b"a", b"3"))])
        run_until(lambda: engine.retention.complete.get(b"a") and engine.position().applied_index == 3, "the copy ends")
        retained = [retained_revision(row) for row, _ in engine.iterate(*retained_range(b"a", b"b"))]
        assert (engine.retention.complete[b"a"], retained) == (2, [4, 3, 1])
    finally:
        storage.close()
        engine.close()
