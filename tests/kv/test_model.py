"""Compares the state machine with a model of its documentation, and replicas with each other.

Planted bugs that these tests caught:

- Bookkeeping rows are stored one write later than their effect.
- A deadline is compared with `<` instead of `<=`.
- A keep-alive extends the deadlines of other leases.
- An index row is trusted without checking the data.
- next_due_ms is not recomputed after an expiry.
- Sequence numbers below the lowest open one are executed again.
- The lowest open sequence number never advances.
- A retry is executed instead of replayed.
- Failures are not stored for retries.
- A transaction is applied one operation at a time.
- An event lists a key twice.
- The order within an event depends on what has been written.
- Each expired key gets its own revision.
- The members of a lease are determined from the bookkeeping rows alone.
- Lease members are not checked for after a restart.
- Deadlines survive a revert.
- Ranges ignore unwritten changes.
- The newest idempotency key is evicted.
- An increment drops the TTL.
- A session has no grace period.
- The results of a closed session are left behind.
- A malformed command counts as a use of its session.
- The order of expiries depends on what has been written (caught only by SlowExpiry).
"""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import HealthCheck, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule, run_state_machine_as_test

from bench.chaos.page_owners import page_faults
from tests.kv.memory_store import MemoryStore
from tests.kv.model import Item, Model
from tests.kv.node import as_decoded
from vaultdb import limits
from vaultdb.btree.links import pack_page, unpack_page
from vaultdb.kv import commands as c
from vaultdb.kv.encoding import pages
from vaultdb.kv.execution import deduplication, page_table, sessions
from vaultdb.kv.machine import FAILED, AppliedPosition, StateMachine
from vaultdb.kv.store import root_of
from vaultdb.versions import FIRST, NEWEST

KEYS = st.sampled_from([b"a", b"b", b"c", b"d", b"e", b"n"])
VALUES = st.sampled_from([b"", b"1", b"-7", b"x", b"9223372036854775807"])
TTLS = st.integers(1, 40)
LONG_TTLS = st.sampled_from([3, 40, 400])
LEASES = st.sampled_from([1, 1, 1, 2, 2, 3, 4])
SESSIONS = st.sampled_from([b"S", b"S", b"S", b"SS", b"T"])
BOUNDS = st.none() | st.integers(-3, 3)
INCREMENTS = st.tuples(KEYS, st.integers(-4, 4), BOUNDS, BOUNDS).map(lambda fields: [c.INCREMENT, *fields])
TAPES = st.sampled_from([b"b", b"b", b"b0"])
APPENDS = st.tuples(TAPES, VALUES, st.just(0) | TTLS).map(lambda fields: [c.APPEND, *fields])
BINDINGS = st.one_of(st.just((0, 0)), TTLS.map(lambda ttl: (ttl, 0)), LEASES.map(lambda lease: (0, lease)))
RELATIONS = st.integers(0, 3)
STATES = st.lists(st.integers(0, 9), min_size=1, max_size=1) | st.tuples(st.integers(0, 9), TTLS, st.just(0)).map(list)
COMPARES = st.one_of(
    st.tuples(KEYS, st.just(c.REVISION), RELATIONS, st.integers(0, 20)).map(list),
    st.tuples(KEYS, st.just(c.VALUE), RELATIONS, VALUES).map(list),
    st.tuples(KEYS, st.just(c.NUMBER), RELATIONS, st.sampled_from([b"1.0", b"-10", b"0.5", b"1e1"])).map(list),
    st.tuples(KEYS, st.just(c.EXISTS), st.just(c.EQUAL), st.booleans()).map(list),
    st.tuples(KEYS, st.just(c.STATE), st.just(c.EQUAL), STATES).map(list),
)
OPS = st.one_of(
    st.tuples(KEYS, VALUES).map(lambda fields: [c.PUT, *fields]),
    st.tuples(KEYS, VALUES, BINDINGS).map(lambda fields: [c.PUT, fields[0], fields[1], *fields[2]]),
    KEYS.map(lambda key: [c.DELETE, key]),
    KEYS.map(lambda key: [c.GET, key]),
    KEYS.map(lambda key: [c.GET_REVISION, key]),
    st.tuples(KEYS, st.just(0) | TTLS).map(lambda fields: [c.EXPIRE, *fields]),
    INCREMENTS,
    APPENDS,
    TAPES.map(lambda prefix: [c.LAST, prefix]),
)
FLATS = st.lists(st.tuples(KEYS, VALUES), min_size=1, max_size=4).map(
    lambda pairs: [part for pair in pairs for part in pair]
)
COMMANDS = st.one_of(
    FLATS.map(lambda flat: [c.PUT, flat]),
    st.tuples(FLATS, BINDINGS).map(lambda fields: [c.PUT, fields[0], *fields[1]]),
    st.tuples(FLATS, BINDINGS).map(lambda fields: [c.PUT, fields[0], *fields[1]]),
    st.lists(KEYS, min_size=1, max_size=4).map(lambda keys: [c.DELETE, keys]),
    st.tuples(st.lists(COMPARES, max_size=2), st.lists(OPS, max_size=4), st.lists(OPS, max_size=2)).map(
        lambda fields: [c.TXN, *fields]
    ),
    INCREMENTS,
    APPENDS,
    st.tuples(TAPES, st.integers(1, 6)).map(lambda fields: [c.PUT, [c.entry_key(*fields), b"put"]]),
    st.tuples(KEYS | st.just(b""), KEYS | st.just(b""), st.integers(1, 4)).map(
        lambda fields: [c.DELETE_RANGE, *fields]
    ),
    st.tuples(LEASES, LONG_TTLS).map(lambda fields: [c.LEASE_GRANT, *fields]),
    st.tuples(st.sampled_from([c.LEASE_KEEP, c.LEASE_KEEP, c.LEASE_REVOKE]), LEASES).map(list),
    st.tuples(SESSIONS, LONG_TTLS).map(lambda fields: [c.SESSION_OPEN, *fields]),
    st.tuples(st.sampled_from([c.SESSION_KEEP] * 4 + [c.SESSION_CLOSE]), SESSIONS).map(list),
)
MALFORMED = st.sampled_from([[c.PUT, [b"a"]], [99, [b"a"]], [c.TXN, [], [[c.PUT, b"a", b"1"], [c.DELETE]], []], None])
FINGERPRINTS = st.sampled_from([b"f" * 16, b"f" * 16, b"f" * 16, b"g" * 16])
DEDUP_KEYS = st.one_of(
    st.none(),
    st.none(),
    st.tuples(st.just(0), st.sampled_from([b"1", b"2", b"3", b"4", b"5"]), FINGERPRINTS).map(list),
    st.tuples(st.just(1), SESSIONS, st.integers(1, 6), st.sampled_from([1, 1, 1, 2, 3]), FINGERPRINTS).map(list),
)
REQUESTS = st.lists(st.tuples(COMMANDS | MALFORMED, DEDUP_KEYS), max_size=5)
ELAPSED = st.sampled_from([0, 0, 0, 1, 2, 5, 13, 60, -3])
EXAMPLES = [
    6,
    pytest.param(100, marks=pytest.mark.long),
    pytest.param(200, marks=[pytest.mark.long, pytest.mark.release]),
]

SMALL_LIMITS = {
    "IDEMPOTENCY_TTL_MS": 60,
    "IDEMPOTENCY_KEYS_MAX": 3,
    "SESSIONS_MAX": 2,
    "SESSION_WINDOW": 4,
    "LEASES_MAX": 3,
    "LEASE_KEYS_MAX": 2,
}
"""These limits are small enough that a run of fifty steps reaches all of them."""


class Replica:
    """A replica that applies the log, writes only on request, and loses its unwritten changes when it crashes."""

    def __init__(self, store: MemoryStore) -> None:
        self.store = store
        self.machine = StateMachine(store)

    def follow(self, log: list[tuple[int, list[Any]]], results: list[list[Any]]) -> None:
        """Apply the missing entries, and check that their results equal the recorded ones."""
        for index in range(self.machine.applied_index + 1, len(log) + 1):
            stamp, requests = log[index - 1]
            self.machine.begin(index, stamp)
            assert [*map(list, self.machine.apply(as_decoded(requests)))] == results[index - 1], f"entry {index}"

    def crash(self) -> None:
        self.machine = StateMachine(self.store)


class Replicas(RuleBasedStateMachine):
    """Three replicas of one log. `eager` writes after every entry. `lazy` writes occasionally, crashes, and reverts
    unwritten changes. `late` starts from a snapshot.
    """

    expires_at_once = True
    in_use = FIRST

    @initialize()
    def start(self) -> None:
        self.log: list[tuple[int, list[Any]]] = []
        self.results: list[list[Any]] = []
        self.sent: list[tuple[Any, Any]] = []
        """The commands that may be retried."""
        self.clock = 0
        self.model = Model(self.in_use.commands)
        self.eager, self.lazy, self.late = (Replica(MemoryStore(self.in_use)) for _ in range(3))
        self.snapshot_revision = 0
        first = [c.SESSION_OPEN, b"S", 400], [c.LEASE_GRANT, 1, 400], [c.LEASE_GRANT, 2, 400], [c.PUT, [b"n", b"1"]]
        self.entry(0, [(command, None) for command in first])

    @rule(elapsed=ELAPSED, requests=REQUESTS)
    def entry_without_time(self, elapsed: int, requests: list[tuple[Any, Any]]) -> None:
        self.entry(min(elapsed, 0), requests)

    @rule(elapsed=ELAPSED, requests=REQUESTS)
    def one_entry(self, elapsed: int, requests: list[tuple[Any, Any]]) -> None:
        self.entry(elapsed, requests)

    @rule(back=st.integers(0, 9), elapsed=st.sampled_from([0, 1, 30]))
    def retry(self, back: int, elapsed: int) -> None:
        """A client that got no reply resends its request."""
        if self.sent:
            self.entry(elapsed, [self.sent[-1 - back % len(self.sent)]])

    def entry(self, elapsed: int, generated: list[tuple[Any, Any]]) -> None:
        stamp = max(self.clock + elapsed, 0)
        self.clock = max(stamp, self.clock)
        requests = [
            [number, command] if once is None else [number, command, once]
            for number, (command, once) in enumerate(generated)
        ]
        self.sent += [(command, once) for command, once in generated if once is not None]
        self.log.append((stamp, requests))
        machine = self.eager.machine
        machine.begin(len(self.log), stamp)
        results = [[*result] for result in machine.apply(as_decoded(requests))]
        machine.write()
        self.results.append(results)
        if self.expires_at_once:
            self.compare_with_model(stamp, generated, results)
        self.lazy.follow(self.log, self.results)

    def compare_with_model(self, stamp: int, generated: list[tuple[Any, Any]], results: list[Any]) -> None:
        self.model.begin(stamp)
        for (command, once), (_, *result) in zip(generated, results, strict=True):
            shown = list(result)
            if result[0] == FAILED:
                shown[3] = result[3][0]
            is_whole = type(command) is list and command[0] != 99 and command not in ([c.PUT, [b"a"]],)
            is_whole = is_whole and not (command[0] == c.TXN and [c.DELETE] in command[2])
            is_whole = is_whole and not (command[0] == c.APPEND and self.in_use == FIRST)
            if is_whole and command[0] == c.TXN and self.in_use == FIRST:
                is_new = [op for op in command[2] + command[3] if op[0] in (c.EXPIRE, c.APPEND, c.LAST)]
                is_whole = not is_new and all(compare[1] not in (c.STATE, c.NUMBER) for compare in command[1])
            assert shown == self.model.apply(command, once, is_whole=is_whole), (command, once)
        data = {
            key: (item.value, item.revision, item.deadline, item.lease) for key, item in self.model.state.data.items()
        }
        assert {key: (*versioned, 0, 0)[:4] for key, versioned in self.eager.store.data.items()} == data
        assert self.eager.store.at == AppliedPosition(len(self.log), self.model.revision, self.model.clock)
        assert self.eager.store.events[-4:] == self.model.events[-4:]
        assert self.deadlines() == self.model.deadlines()

    def deadlines(self) -> set[tuple[bytes, bytes, int]]:
        """Return (letter, name, deadline) from the expiry index for every idempotency key, lease and session."""
        index = [row for row in self.eager.store.bookkeeping if row[:1] == b"\x03" and row[1:2] in b"kls"]
        return {(row[1:2], row[10:], int.from_bytes(row[2:10], "big")) for row in index}

    @rule(what=st.sampled_from(["write", "write", "crash", "take back", "install", "catch up"]))
    def other_replicas(self, what: str) -> None:
        if what == "write":
            self.lazy.machine.write()
            self.agree(self.lazy)
        elif what == "crash":
            self.lazy.crash()
        elif what == "take back":
            self.lazy.machine.revert()
        elif what == "install":
            # The late replica continues from the state that the lazy one has written.
            self.late = Replica(self.lazy.store.copy())
            self.snapshot_revision = self.late.store.at.revision
        else:
            self.late.follow(self.log, self.results)
            self.late.machine.write()
            self.agree(self.late)
        self.lazy.follow(self.log, self.results)

    def agree(self, replica: Replica) -> None:
        eager = self.eager.store
        assert replica.store.at == eager.at
        assert replica.store.data == eager.data
        assert replica.store.bookkeeping == eager.bookkeeping
        assert replica.machine.next_due_ms == self.eager.machine.next_due_ms
        since = self.snapshot_revision if replica is self.late else 0
        assert replica.store.events == [event for event in eager.events if event[0] > since]

    @invariant()
    def what_is_due_is_known(self) -> None:
        """next_due_ms is the earliest deadline in the index, and no live object has an earlier one."""
        due_ms = self.eager.machine.next_due_ms
        index = [int.from_bytes(row[2:10], "big") for row in self.eager.store.bookkeeping if row[:1] == b"\x03"]
        assert due_ms == min(index, default=0)
        if self.expires_at_once:
            lowest = self.model.next_due()
            assert due_ms <= lowest if lowest and due_ms else not lowest
            is_collecting = any(row.startswith((b"\x03g", b"\x03h")) for row in self.eager.store.bookkeeping)
            assert is_collecting or not 0 < due_ms <= self.eager.machine.clock_ms, "everything that was due is gone"

    @invariant()
    def history_is_whole(self) -> None:
        """Revisions are contiguous, time never goes back, and each event has at least one key and no duplicates."""
        events = self.eager.store.events
        assert [revision for revision, *_ in events[-9:]] == list(range(max(1, len(events) - 8), len(events) + 1))
        times = [time_ms for _, time_ms, *_ in events[-9:]]
        assert times == sorted(times)
        for _, _, flat, *_ in events[-9:]:
            keys = flat[::2]
            assert keys
            assert len(set(keys)) == len(keys)

    @invariant()
    def rows_are_in_step(self) -> None:
        """The counters match the rows, and nothing that has ended leaves rows behind."""
        rows = self.eager.store.bookkeeping
        for letter in (b"k", b"l", b"s"):
            there = sum(row.startswith(b"\x02" + letter) for row in rows)
            notes = [int.from_bytes(note, "big") or 1 for row, note in rows.items() if row.startswith(b"\x03" + letter)]
            assert len(notes) == there
            assert int.from_bytes(rows.get(b"\x02c" + letter, b""), "big") == sum(notes)
        bound = {
            b"\x03d" + row[:8] + key[2:] if any(row[:8]) else b"\x02m" + row[8:] + key[2:]
            for key, row in rows.items()
            if key.startswith(b"\x02b")
        }
        assert bound == {row for row in rows if row.startswith((b"\x03d", b"\x02m"))}, "one row a key, and it is known"
        for row in rows:
            if row.startswith(b"\x02b"):
                assert row[2:] in self.eager.store.data, "a range that is removed counts on it"
            if row.startswith(b"\x02m"):
                assert b"\x02l" + row[2:10] in rows, "a member of a lease that is gone"
            if row.startswith(b"\x02a"):
                assert b"\x02s" + row[3 : 3 + row[2]] in rows, "an answer of a session that is gone"

    def teardown(self) -> None:
        """Check that every key with a TTL or lease has its bookkeeping row, and expires at its deadline."""
        if not hasattr(self, "log"):
            return
        self.lazy.machine.write()
        self.agree(self.lazy)
        machine, store = self.eager.machine, self.eager.store
        for key, versioned in store.data.items():
            deadline_ms, lease = versioned[2:] if len(versioned) == 4 else (0, 0)
            assert not deadline_ms or b"\x03d" + deadline_ms.to_bytes(8, "big") + key in store.bookkeeping
            assert not lease or b"\x02m" + lease.to_bytes(8, "big") + key in store.bookkeeping
        entries = 0
        while machine.next_due_ms:
            machine.begin(machine.applied_index + 1, machine.next_due_ms)
            machine.write()
            entries += 1
            assert entries < 500, "expiry does not come to its end"
        assert {len(versioned) for versioned in store.data.values()} <= {2}
        assert {row[:2] for row in store.bookkeeping} <= {b"\x02c", b"\x02n", b"\x00f"}


class WithNewestCommands(Replicas):
    """With the newest commands, renewing a TTL is not a change, and events record why keys were deleted."""

    in_use = NEWEST

    @rule(source=KEYS, renamed=st.none() | KEYS, binding=st.none() | BINDINGS, leaves=st.integers(0, 4),
          staging=st.sampled_from(["no", "no", "finished", "abandoned"]))  # fmt: skip
    def store_collection(self, source, renamed, binding, leaves, staging) -> None:
        """Replace the pages of a collection, or create one. It may be renamed, and may keep its deadline or lease."""
        old, key, stamp = self.model.state.data.get(source, Item(b"", 0)), renamed or source, len(self.log).to_bytes(8)
        collection = old.root[: pages.ID_BYTES] or stamp + b"coll"
        names = [stamp + number.to_bytes(4) for number in range(leaves)]
        flat = [part for name in names for part in (name, pack_page(names[1:] * (name == names[0]), b"body"))]
        change = c.PagesOp(c.PAGES, key, collection, stamp, flat)
        if flat and staging != "no":
            self.entry(0, [([c.TXN, [], [change._replace(stages=True)], []], None)])
            change = change._replace(pages=[], staged=leaves)
        expiry = (0, old.deadline, old.lease) if binding is None else (binding[0], 0, binding[1])
        ops = [
            [c.DELETE, source] if renamed else [c.GET, source],
            [c.STORE, key, pages.MARKER, collection + pack_page(names[:1], b"top"), *expiry],
            change._replace(detached=b"".join(unpack_page(old.root[pages.ID_BYTES :])[0])),
        ]
        if staging != "abandoned":
            self.entry(0, [([c.TXN, [], ops, []], None)])

    @invariant()
    def pages_have_owners(self) -> None:
        assert page_faults(self.eager.store) == []
        roots = {key: root_of(versioned) for key, versioned in self.eager.store.data.items()}
        assert roots == {key: item.root for key, item in self.model.state.data.items()}

    def teardown(self) -> None:
        """Overwrite all collections blindly. Their pages must disappear nevertheless."""
        if hasattr(self, "log"):
            self.entry(0, [([c.PUT, [key, b""]], None) for key, item in self.model.state.data.items() if item.root])
        super().teardown()


class SlowExpiry(Replicas):
    """Each entry expires so little that a backlog builds up. The replicas must agree on what expires first."""

    expires_at_once = False


def _run(kind: type[RuleBasedStateMachine], examples: int) -> None:
    checks = [HealthCheck.too_slow, HealthCheck.data_too_large]
    run_state_machine_as_test(
        kind,
        settings=settings(max_examples=examples, stateful_step_count=50, deadline=None, suppress_health_check=checks),
    )


@pytest.fixture(autouse=True)
def small_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in SMALL_LIMITS.items():
        monkeypatch.setattr(limits, name, value)
    monkeypatch.setattr(deduplication, "WEIGHT_BYTES", 64)
    for name, value in {"OWNER_CHECK_MS": 50, "RESERVATION_MS": 20, "STEP_PAGES": 2}.items():
        monkeypatch.setattr(page_table, name, value)
    monkeypatch.setattr(sessions, "BLIND_DELETES_MAX", 1)


@pytest.mark.parametrize("examples", EXAMPLES)
def test_replicas_agree_with_the_model_and_each_other(examples: int) -> None:
    _run(Replicas, examples)


@pytest.mark.parametrize("examples", EXAMPLES)
def test_replicas_agree_with_the_model_on_the_newest_commands(examples: int) -> None:
    _run(WithNewestCommands, examples)


@pytest.mark.parametrize("examples", [4, pytest.param(60, marks=pytest.mark.long)])
def test_replicas_agree_while_expiry_is_behind(monkeypatch: pytest.MonkeyPatch, examples: int) -> None:
    monkeypatch.setattr(limits, "EXPIRIES_PER_ENTRY", 2)
    _run(SlowExpiry, examples)


def test_a_key_renewed_and_then_written_keeps_the_order_of_its_renewal() -> None:
    """This concerns the order of keys in the transaction's event. Random commands rarely produce this case."""
    replicas = WithNewestCommands()
    replicas.start()
    renew_and_write = [[c.EXPIRE, b"n", 1], [c.PUT, b"a", b""], [c.PUT, b"n", b""]]
    replicas.entry(0, [([c.PUT, [b"n", b"1"]], None), ([c.TXN, [], renew_and_write, []], None)])
    assert replicas.eager.store.events[-1][2] == [b"n", b"", b"a", b""]
