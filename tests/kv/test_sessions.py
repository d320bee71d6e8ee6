"""Sessions: the window of sequence numbers, the stored results, and expiry."""

from __future__ import annotations

import pytest

from tests.kv.node import Node, as_decoded, by_session
from vaultdb import limits
from vaultdb.kv import commands
from vaultdb.kv.encoding import rows
from vaultdb.kv.execution import sessions
from vaultdb.kv.machine import DONE

TTL_MS = 80_000
SLACK_MS = TTL_MS // 8
PUT = commands.put([(b"k", b"v")])


@pytest.fixture
def node() -> Node:
    node = Node()
    assert node.do(commands.session_open(b"S", TTL_MS), at=1_000) == [DONE, 0, 0]
    return node


def rows_left(node: Node) -> dict[bytes, bytes]:
    return {key: row for key, row in node.store.bookkeeping.items() if int.from_bytes(row, "big") or key[1:2] != b"c"}


def is_open(node: Node, session: bytes = b"S") -> bool:
    return b"\x02s" + session in node.store.bookkeeping


def test_a_retry_gets_the_original_reply(node: Node) -> None:
    """Planted bugs: the retry is executed again; the result is not stored in the same write as its effect, and so is
    lost at the restart.
    """
    once = by_session(b"S", 1)
    add = commands.increment(b"n", 5)
    assert node.do(add, once=once) == [DONE, 1, 1, 5, False]
    assert node.do(add, once=once) == [DONE, 1, 1, 5, True]
    node.do(commands.increment(b"n", 1))
    node.restart()
    assert node.do(add, once=once) == [DONE, 1, 1, 5, True], "the first answer, not the state of now"
    assert node.value(b"n") == b"6"


def test_a_retry_within_one_entry_gets_the_original_reply(node: Node) -> None:
    add = commands.increment(b"n", 5)
    results = node.entry([1, add, by_session(b"S", 1)], [2, add, by_session(b"S", 1)])
    assert results == [[1, DONE, 1, 1, 5, False], [2, DONE, 1, 1, 5, True]]


def test_a_short_reply_is_marked_as_replayed(node: Node) -> None:
    assert node.do(PUT, once=by_session(b"S", 1)) == [DONE, 1, 1]
    assert node.do(PUT, once=by_session(b"S", 1)) == [DONE, 1, 1, None, True]


def test_sequence_numbers_may_come_in_any_order(node: Node) -> None:
    for sequence in (3, 1, 2):
        assert node.do(commands.increment(b"n", 1), once=by_session(b"S", sequence))[4] is False
    assert node.value(b"n") == b"3"


def test_acknowledged_requests_are_forgotten_and_not_executed_again(node: Node) -> None:
    """A delayed request must have no effect. Planted bug: a sequence number below the lowest open one is executed."""
    add = commands.increment(b"n", 1)
    for sequence in (1, 2, 3):
        node.do(add, once=by_session(b"S", sequence))
    node.do(add, once=by_session(b"S", 4, lowest=3))
    kept = [key for key in node.store.bookkeeping if key.startswith(b"\x02a")]
    assert [key[-1] for key in kept] == [3, 4]
    assert node.code(add, once=by_session(b"S", 2)) == "sequence_not_open"
    assert node.do(add, once=by_session(b"S", 3))[4] is True, "a lowest from the past opens and closes nothing"
    assert node.value(b"n") == b"4"


def test_a_sequence_number_below_its_own_lowest_is_refused(node: Node) -> None:
    assert node.code(PUT, once=by_session(b"S", 5, lowest=6)) == "sequence_not_open"
    assert node.do(PUT, once=by_session(b"S", 5))[0] == DONE, "and has acknowledged nothing"


def test_the_window_is_bounded(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    """This tests the last sequence number in the window and the first one beyond it."""
    monkeypatch.setattr(limits, "SESSION_WINDOW", 10)
    assert node.do(PUT, once=by_session(b"S", 10))[0] == DONE
    assert node.code(PUT, once=by_session(b"S", 11)) == "sequence_not_open"
    assert node.do(PUT, once=by_session(b"S", 11, lowest=2))[0] == DONE
    assert node.do(PUT, once=by_session(b"S", 10**15, lowest=10**15))[0] == DONE
    kept = [key for key in node.store.bookkeeping if key.startswith(b"\x02a")]
    assert len(kept) == 1, "all below the lowest are forgotten, however far it moves"


@pytest.mark.parametrize("restarts", [True, False])
def test_the_cost_of_a_sequence_jump_depends_on_the_stored_replies(
    node: Node, monkeypatch: pytest.MonkeyPatch, restarts: bool
) -> None:
    """Planted bugs: if timestamps are used as sequence numbers, each write causes a thousand deletions; the range read
    begins at 0, and so steps over everything that was ever deleted.
    """
    scans: list[bytes] = []
    rows_in = node.store.rows_in

    def watched(start: bytes, end: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        scans.append(start)
        return rows_in(start, end, limit)

    monkeypatch.setattr(node.store, "rows_in", watched)
    node.do(PUT, once=by_session(b"S", 1))
    for number in range(1, 20):
        at = number * 1_000_000
        if restarts:  # A restarted machine does not know how many results are stored.
            node.restart()
        node.machine.begin(node.machine.applied_index + 1, 0)
        node.machine.apply(as_decoded([[1, PUT, by_session(b"S", at, lowest=at)]]))
        assert node.machine.unwritten_count < 10
        assert scans[-1:] == ([rows.answer(b"S", max(1, at - 1_000_000))] if restarts else [])
        node.machine.write()
        assert sum(key.startswith(b"\x02a") for key in node.store.bookkeeping) == 1


def test_another_command_with_the_same_sequence_number_is_a_mismatch(node: Node) -> None:
    node.do(PUT, once=by_session(b"S", 1))
    other = by_session(b"S", 1, fingerprint=b"g" * 16)
    assert node.code(commands.delete([b"k"]), once=other) == "idempotency_mismatch"
    assert node.do(PUT, once=by_session(b"S", 1))[4] is True


@pytest.mark.parametrize(
    ("command", "code"),
    [
        (commands.increment(b"text", 1), "not_a_number"),
        (commands.increment(b"n", 1, None, 0), "out_of_range"),
        (commands.lease_keep(9), "lease_not_found"),
        (commands.session_open(b"S", TTL_MS), "session_exists"),
    ],
    ids=repr,
)
def test_a_failure_is_stored_for_retries(node: Node, command: commands.Command, code: str) -> None:
    """The failure is replayed even if the command would now succeed. Planted bug: only successful results are
    stored.
    """
    node.do(commands.put([(b"text", b"text")]))
    once = by_session(b"S", 1)
    assert node.code(command, once=once) == code
    node.do(commands.put([(b"text", b"1"), (b"n", b"-1")]))
    node.do(commands.lease_grant(9, 5_000))
    outcome, revision, count, body, replayed = node.do(command, once=once)
    assert (outcome, revision, count, body[0], replayed) == (2, 1, 0, code, True)


def test_a_failed_comparison_is_stored_for_retries(node: Node) -> None:
    """The retry of a failed compare-and-set must not succeed later."""
    take = commands.txn([commands.compare_exists(b"lock", False)], [commands.op_put(b"lock", b"me")])
    node.do(commands.put([(b"lock", b"other")]))
    assert node.do(take, once=by_session(b"S", 1)) == [DONE, 1, 0, [False, []], False]
    node.do(commands.delete([b"lock"]))
    assert node.do(take, once=by_session(b"S", 1)) == [DONE, 1, 0, [False, []], True]
    assert node.value(b"lock") is None


def test_session_errors_are_not_stored(node: Node) -> None:
    assert node.code(PUT, once=by_session(b"T", 1)) == "session_not_found"
    node.do(commands.session_open(b"T", TTL_MS))
    assert node.do(PUT, once=by_session(b"T", 1)) == [DONE, 1, 1]


def test_an_idle_session_expires_never_early_and_at_most_an_eighth_late(node: Node) -> None:
    node.do(PUT, once=by_session(b"S", 1), at=1_000)
    node.entry(at=1_000 + TTL_MS)
    assert is_open(node)
    node.entry(at=1_000 + TTL_MS + SLACK_MS)
    assert node.code(PUT, once=by_session(b"S", 2)) == "session_not_found"
    assert (rows_left(node), node.machine.next_due_ms) == ({}, 0), "its answers are gone too"
    assert node.machine.revision == 1


@pytest.mark.parametrize("idle_ms", [0, SLACK_MS, SLACK_MS + 1, TTL_MS])
def test_every_use_renews_the_sessions_full_ttl(node: Node, idle_ms: int) -> None:
    """The time of the last use is not always stored. Planted bug: there is no grace period, so the session expires
    early if its last use was not stored.
    """
    for use in range(1, 5):
        last_ms = 1_000 + use * idle_ms
        outcome, *_ = node.do(PUT, once=by_session(b"S", use), at=last_ms)
        assert outcome == DONE
    node.entry(at=last_ms + TTL_MS)
    assert is_open(node)
    node.entry(at=last_ms + TTL_MS + SLACK_MS)
    assert not is_open(node)


def test_uses_in_quick_succession_do_not_rewrite_the_session_row(node: Node) -> None:
    before = node.store.bookkeeping[b"\x02sS"]
    node.do(PUT, once=by_session(b"S", 1), at=1_000 + SLACK_MS)
    assert node.store.bookkeeping[b"\x02sS"] == before


def test_a_replay_renews_the_session_and_acknowledges_replies(node: Node) -> None:
    node.do(PUT, once=by_session(b"S", 1), at=1_000)
    node.do(PUT, once=by_session(b"S", 2), at=1_000)
    assert node.do(PUT, once=by_session(b"S", 2, lowest=2), at=1_000 + TTL_MS)[4] is True
    node.entry(at=1_000 + 2 * TTL_MS)
    assert is_open(node)
    assert node.code(PUT, once=by_session(b"S", 1)) == "sequence_not_open"


def test_keepalive_and_close(node: Node) -> None:
    node.do(PUT, once=by_session(b"S", 1))
    node.do(commands.session_keep(b"S"), at=50_000)
    node.entry(at=50_000 + TTL_MS)
    assert is_open(node)
    assert node.do(commands.session_close(b"S")) == [DONE, 1, 0]
    assert (rows_left(node), node.machine.next_due_ms) == ({}, 0)
    assert node.code(commands.session_keep(b"S")) == "session_not_found"
    assert node.code(commands.session_close(b"S")) == "session_not_found"


def test_a_session_that_its_own_command_closed_keeps_no_answer(node: Node) -> None:
    """Planted bug: a result is stored for the closed session, and is never removed."""
    assert node.do(commands.session_close(b"S"), once=by_session(b"S", 1)) == [DONE, 0, 0]
    assert rows_left(node) == {}
    assert node.code(commands.session_close(b"S"), once=by_session(b"S", 1)) == "session_not_found"


def test_there_is_a_limit_on_sessions(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "SESSIONS_MAX", 2)
    node.do(commands.session_open(b"T", TTL_MS))
    assert node.code(commands.session_open(b"U", TTL_MS)) == "too_many"
    node.do(commands.session_close(b"S"))
    assert node.do(commands.session_open(b"U", TTL_MS))[0] == DONE


def test_sessions_are_isolated_when_one_id_is_a_prefix_of_the_other(node: Node) -> None:
    node.do(commands.session_open(b"SS", TTL_MS))
    node.do(PUT, once=by_session(b"SS", 1))
    node.do(commands.session_close(b"S"))
    assert node.do(PUT, once=by_session(b"SS", 1))[4] is True


def test_a_session_that_was_evicted_from_the_cache_still_recognizes_retries(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sessions, "_CACHED_MAX", 1)
    node, names = Node(), (b"S", b"T")
    for name in names:
        node.do(commands.session_open(name, TTL_MS))
    results = node.entry(*[[1, commands.increment(b"n", 1), by_session(name, 1)] for name in names * 2])
    assert [result[4:] for result in results] == [[1, False], [2, False], [1, True], [2, True]]
