"""Tests that any /status can be parsed, whatever its fields contain."""

from __future__ import annotations

import json
import math
from collections.abc import Iterator
from dataclasses import asdict, is_dataclass
from typing import Any

import pytest

from tests.monitor.fakes import member, process, status, with_members
from vaultdb.health import node_status
from vaultdb.health.node_status import parse_status
from vaultdb.health.status_model import describe_exit
from vaultdb.runtime.histograms import BOUNDS_US

ODD: list[Any] = [
    None,
    True,
    -1,
    1.5,
    10**30,
    math.nan,
    math.inf,
    "",
    "x" * 9999,
    "\ud800",
    "5",
    [],
    [None, 3, [], {}],
    [{"pid": "x"}],
    {},
]


def field_paths(value: Any) -> Iterator[tuple[str | int, ...]]:
    """Yield the path of every field, at any depth."""
    items = value.items() if isinstance(value, dict) else enumerate(value) if isinstance(value, list) else ()
    for key, inner in items:
        yield (key,)
        for path in field_paths(inner):
            yield (key, *path)


def public_values(value: Any) -> dict[str, Any]:
    """Return the fields and computed properties of a model, for `json.dumps`."""
    computed = [name for name, one in vars(type(value)).items() if isinstance(one, property)]
    return asdict(value) if is_dataclass(value) else {name: getattr(value, name) for name in (*vars(value), *computed)}


def test_a_healthy_answer_is_read_in_full() -> None:
    """Guards the contract with the nodes' /status: each displayed value comes from the right field."""
    read = parse_status(json.loads(json.dumps(status(2, leader_id=2, term=7))))
    assert (read.node, read.role, read.term, read.leads, read.leader_id) == ("node2", "leader", 7, True, 2)
    assert (read.commit_index, read.applied_index, read.revision) == (1200, 1200, 1100)
    assert (read.api_incarnation, read.writes_total, read.reads_total) == (7002, 5000, 9000)
    assert (read.peers_connected, read.consensus_serves, read.cache_hits) == ((0, 1, 3, 4), True, 975)
    storage = read.processes[1]
    assert (storage.name, storage.pid, storage.memory_bytes, storage.restarts) == ("storage", 4022, 6_200_000, 0)


def test_api_cache_hits_are_counted_too() -> None:
    answer = status(2, leader_id=2, term=7)
    answer["api"]["cached_reads"] = 25
    assert parse_status(answer).cache_hits == 1_000


def test_the_local_read_share_is_relative_to_linearizable_reads() -> None:
    answer = status(2, leader_id=2, term=7)
    assert parse_status(answer).local_reads_percent is None
    counts = [40] + [0] * len(BOUNDS_US)
    answer["api"] |= {"local_reads": 30, "times": {"read_linearizable": {"counts": counts, "sum_ns": 1}}}
    assert parse_status(answer).local_reads_percent == 75


@pytest.mark.long
def test_no_field_of_any_type_breaks_parsing() -> None:
    """Guards: a null or invalid field becomes None instead of raising, and the result is finite UTF-8 JSON."""
    for path in field_paths(with_members(status(1), member(1), member(5, role="learner"))):
        for odd in ODD:
            answer = with_members(status(1), member(1), member(5, role="learner"))
            target: Any = answer
            for key in path[:-1]:
                target = target[key]
            target[path[-1]] = odd
            read = parse_status(answer)
            assert json.dumps(read, default=public_values, allow_nan=False, ensure_ascii=False).encode(), (path, odd)
            assert len(read.processes) <= node_status.PROCESSES_MAX
            assert all(len(text) <= node_status.TEXT_CHARACTERS_MAX for text in (read.role or "", read.version or ""))


@pytest.mark.parametrize("answer", [None, [], "ok", 3, {}, {"hello": 1}])
def test_an_invalid_status_is_refused(answer: object) -> None:
    """Guards: another server on a node's port is not mistaken for a healthy node."""
    with pytest.raises(ValueError, match="not a valid node status"):
        parse_status(answer)


def test_a_membership_is_read_whole_or_not_at_all() -> None:
    """Guards: an invalid field in one member discards the whole membership, instead of hiding only that member."""
    read = parse_status(with_members(status(1), member(0), member(5, role="learner"), index=7)).membership
    assert read is not None
    assert (read.index, [(one.address.id, one.role, one.votes) for one in read.members]) == (
        7,
        [(0, "voter", True), (5, "learner", False)],
    )
    for odd in ({"host": None}, {"host": "a b"}, {"http_port": 0}, {"id": -1}, {"name": ""}):
        assert parse_status(with_members(status(1), member(0), member(1) | odd)).membership is None, odd
    for count, known in ((node_status.MEMBERS_MAX, True), (node_status.MEMBERS_MAX + 1, False), (0, False)):
        answer = with_members(status(1), *(member(i) for i in range(count)))
        assert (parse_status(answer).membership is not None) == known


def test_null_components_are_distinguished_from_serving_ones() -> None:
    """Guards: a node whose consensus process is down still responds, but does not count as participating."""
    read = parse_status(status(1, consensus=None, storage=None, api=None, processes=None))
    assert not read.consensus_serves
    assert read.writes_total is None
    assert read.processes == ()


def test_memory_falls_back_to_the_resident_set() -> None:
    """Guards: a process without a known PSS still shows its memory."""
    read = parse_status(status(1, processes=[process("api", 5, pss_bytes=None)]))
    assert read.processes[0].memory_bytes == 41_000_000


def test_a_process_exit_is_reported_with_its_last_error() -> None:
    read = parse_status(status(1, processes=[process("api", 5, last_exit=-9, last_words="it was silent for 5.0 s")]))
    assert read.processes[0].last_exit == "killed by SIGKILL: it was silent for 5.0 s"


@pytest.mark.parametrize(
    ("last_exit", "expected"),
    [
        (None, None),
        (-9, "killed by SIGKILL"),
        (-250, "killed by signal 250"),
        (70, "exit code 70, broken invariant"),
        (3, "exit code 3"),
        ("silence", "silence"),
        (True, None),
        ({}, None),
    ],
)
def test_exits_are_described_in_words(last_exit: object, expected: str | None) -> None:
    """Guards: operators see the signal's name or the exit code's meaning, not just a number."""
    assert describe_exit(last_exit) == expected
