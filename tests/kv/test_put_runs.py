"""Executing a run of puts together gives the same results as executing them one by one."""

from __future__ import annotations

from typing import Any
from unittest import mock

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.kv.node import FINGERPRINT, Node, by_session
from vaultdb import limits
from vaultdb.kv import commands, machine
from vaultdb.kv.execution.put_runs import PutRun, group_put_runs
from vaultdb.kv.machine import DONE, FAILED, REFUSED

PUT = [commands.PUT, [b"k", b"v"]]
WHOLE = [7, PUT, by_session(b"S", 5)]


def changed(item: Any, path: tuple[int, ...], part: Any) -> Any:
    """Return a copy of `item` in which the element at `path` is replaced by `part`. An empty path replaces all of
    it.
    """
    if not path:
        return part
    return [changed(old, path[1:], part) if at == path[0] else old for at, old in enumerate(item)]


PATHS = [(), (0,), (1,), (1, 0), (1, 1), (1, 1, 0), (1, 1, 1), (2,), (2, 0), (2, 1), (2, 2), (2, 3), (2, 4)]
PARTS: list[Any] = [None, True, 1, 1.0, 0, -1, 6, 5.0, 2**64 - 1, b"", b"k", "k", b"g" * 16, b"g" * 17, "g" * 16, []]
PARTS += [[b"k"], [b"k", b"v", b"l", b"w"], [1, [b"k", b"v"]], [1, b"S", 6, 1], {1: 2}, (1, 2, 3)]
ITEMS = st.one_of(
    st.builds(lambda number: [7, PUT, by_session(b"S", number)], st.integers(1, 4)),
    st.builds(changed, st.just(WHOLE), st.sampled_from(PATHS), st.sampled_from(PARTS)),
)


def one_by_one(requests: list[Any]) -> list[Any]:
    parts = [part.requests if type(part) is PutRun else [part] for part in group_put_runs(requests)]
    return [item for part in parts for item in part]


@given(st.lists(ITEMS, max_size=8))
def test_runs_preserve_the_original_requests(requests: list[Any]) -> None:
    assert repr(one_by_one(requests)) == repr(requests)


def test_a_run_ends_at_any_other_kind_of_request() -> None:
    def put(number: int, session: bytes = b"S", lowest: int = 1) -> list[Any]:
        return [7, PUT, by_session(session, number, lowest)]

    other = [8, [commands.DELETE, [b"k"]]]
    requests = [put(1), put(2), put(4), put(5), put(6, lowest=2), put(7, lowest=2), put(8, b"T", 2), other, put(9)]
    requests += [[8, PUT], [9, PUT], [10, [commands.APPEND, b"t", b"v", 0]], put(10)]
    parts = [len(part.requests) if type(part) is PutRun else part for part in group_put_runs(requests)]
    assert parts == [2, 2, 2, 1, other, 1, 2, 1, 1]


@pytest.mark.parametrize("path", PATHS)
def test_a_put_in_a_run_is_validated_like_a_single_put(path: tuple[int, ...]) -> None:
    """Planted bugs: a fingerprint of any length is accepted; True is treated as 1; a lowest sequence number of 0, or a
    number beyond 64 bits, is accepted.
    """
    for part in PARTS:
        for at in (0, 2):
            requests = [[number, PUT, by_session(b"S", number)] for number in (3, 4, 5, 6, 7)]
            requests[at] = changed(requests[at], path, part)
            check_together(requests)
            if path[:1] != (2,):
                check_together([request[:2] if type(request) is list else request for request in requests])


def test_authors_and_groups_keep_their_places_between_plain_puts() -> None:
    check_together(["desk", [1, PUT], True, [2, PUT], [3, PUT], False, True, [4, PUT], False, "", [5, PUT]])


def check_together(requests: list[Any]) -> None:
    assert repr(one_by_one(requests)) == repr(requests), "True and 1.0 are not 1"
    together, alone = Node(), Node()
    for node in (together, alone):
        node.do(commands.session_open(b"S", 80_000))
    results = together.entry(*requests)
    with mock.patch.object(machine, "group_put_runs", list):
        assert alone.entry(*requests) == results
    assert alone.store.__dict__ == together.store.__dict__


def test_puts_outside_the_window_are_refused_individually(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "SESSION_WINDOW", 3)
    node = Node()
    node.do(commands.session_open(b"S", 80_000))
    outcomes = [result[1] for result in node.entry(*([7, PUT, by_session(b"S", number)] for number in range(1, 6)))]
    assert outcomes == [DONE, DONE, DONE, FAILED, FAILED]
    outcomes = [result[1] for result in node.entry(*([7, PUT, by_session(b"S", number, 4)] for number in range(4, 7)))]
    assert outcomes == [DONE, DONE, DONE]


def test_a_sequence_number_has_64_bits() -> None:
    node = Node()
    node.do(commands.session_open(b"S", 80_000))
    last = 2**63 - 1
    requests = [[7, PUT, [1, b"S", number, last, FINGERPRINT]] for number in (last, last + 1)]
    assert [result[1] for result in node.entry(*requests)] == [DONE, REFUSED]


def test_puts_after_too_many_reads_must_be_retried(monkeypatch: pytest.MonkeyPatch) -> None:
    """Like every deduplicated command in the entry, they must read an earlier result, which the exhausted budget
    forbids.

    Planted bug: runs of puts skip this check.
    """
    monkeypatch.setattr(limits, "ENTRY_READ_BYTES_MAX", 50)
    node = Node()
    node.do(commands.session_open(b"S", 80_000))
    node.do(commands.put([(b"large", b"v" * 20)]))
    puts = [[7, PUT, by_session(b"S", number)] for number in (1, 2, 3)]
    get = [1, commands.txn([], [commands.op_get(b"large")])]
    assert [result[4][0] for result in node.entry(get, get, *puts)] == [True, *["too_much_at_once"] * 4]
    assert [result[1] for result in node.entry(*puts)] == [DONE] * 3
