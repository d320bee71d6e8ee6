"""The pages of a scan or diff share one search of the history, and stay correct while keys change."""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Any

import pytest

from tests.storage.history.test_search import KEYS, NEVER_NS, HistoryHarness, fill, harness
from vaultdb import limits
from vaultdb.storage.history import read_ahead, search
from vaultdb.storage.history.purge_job import PurgeJob
from vaultdb.wire import ipc

__all__ = ["harness"]


def pages(harness: HistoryHarness, kind: int, revision: int, rows_max: int, between: Callable[[], object]) -> list[Any]:
    until = ipc.NOW if kind == ipc.KEYS else harness.engine.position().revision
    found, start = [], b""
    while start is not None:
        reply = harness.request(kind, start, b"", revision, until, rows_max)
        assert len(reply.rows) <= rows_max
        found, start = found + reply.rows, reply.next
        between()
    return found


@pytest.mark.sources
@pytest.mark.parametrize("kind", [ipc.KEYS, ipc.DIFFERENCES])
def test_the_history_is_read_once_for_all_pages(
    harness: HistoryHarness, monkeypatch: pytest.MonkeyPatch, kind: int
) -> None:
    keys = [b"%05d" % number for number in range(5_000)]
    harness.write(dict.fromkeys(keys, b"v"))
    harness.write(dict.fromkeys(keys))
    unpacked: list[bytes] = []
    unpack = search.unpack
    monkeypatch.setattr(search, "unpack", lambda packed: unpacked.append(packed) or unpack(packed))
    assert [key for key, *_ in pages(harness, kind, 1, 1_000, lambda: None)] == keys
    assert len(unpacked) == 2
    assert not harness.past._read_ahead._scans


@pytest.mark.parametrize("keys_max", [3, 100])
def test_pages_are_correct_while_keys_change(
    harness: HistoryHarness, monkeypatch: pytest.MonkeyPatch, keys_max: int
) -> None:
    monkeypatch.setattr(read_ahead, "_PAGE_ROWS_MIN", 1)
    monkeypatch.setattr(read_ahead, "_KEYS_MAX", keys_max)
    monkeypatch.setattr(limits, "STEP_ROWS", 1)
    source = random.Random(keys_max)
    fill(harness, source, 5)
    for _ in range(20):
        now = len(harness.states) - 1
        revision = now - source.randrange(4)
        before, after = harness.states[revision], harness.states[now]
        differences = pages(harness, ipc.DIFFERENCES, revision, 2, lambda: fill(harness, source, 1))
        assert differences == [
            [key, before.get(key), after.get(key)] for key in KEYS if key in {one for one, *_ in differences}
        ]
        assert {key for key in KEYS if before.get(key) != after.get(key)} <= {key for key, *_ in differences}
        revision = len(harness.states) - 1 - source.randrange(3)
        found = pages(harness, ipc.KEYS, revision, 2, lambda: fill(harness, source, 1))
        assert found == [[key, *state] for key, state in sorted(harness.states[revision].items())]


def test_nothing_is_kept_beyond_a_purge_or_a_deadline(harness: HistoryHarness, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(read_ahead, "_PAGE_ROWS_MIN", 1)
    harness.write({b"a": b"1", b"b": b"secret"}, {b"a": None, b"b": None})
    assert harness.request(ipc.KEYS, b"", b"", 1, ipc.NOW, 1).next == b"b"
    harness.write({limits.PURGE_KEY: b"b"})
    job = PurgeJob(harness.engine)
    while not job.advance():
        pass
    assert harness.request(ipc.KEYS, b"b", b"", 1, ipc.NOW, 1).rows == []
    harness.past.advance(NEVER_NS)
    assert not harness.past._read_ahead._scans
