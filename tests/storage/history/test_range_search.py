"""A key range at an earlier revision is returned complete and correct, or refused."""

from __future__ import annotations

from typing import Any

import pytest

from tests.storage.history.test_search import KEYS, HistoryHarness, filled, harness
from vaultdb import limits
from vaultdb.kv.commands import end_of_prefix
from vaultdb.kv.machine import AppliedPosition
from vaultdb.storage.history import range_search
from vaultdb.storage.history.search import ANSWER_BYTES_MAX
from vaultdb.wire import ipc

__all__ = ["filled", "harness"]


def pages(harness: HistoryHarness, prefix: bytes, revision: int, rows_max: int) -> tuple[list[Any], int | None]:
    """Return the rows of all pages and None. If a page is refused, return the rows before it and the revision that the
    refusal names.
    """
    found: list[Any] = []
    start, end = prefix, end_of_prefix(prefix)
    while True:
        result = harness.request(ipc.KEYS, start, end, revision, ipc.NOW, rows_max)
        assert len(result.rows) <= rows_max
        found += result.rows
        if result.next is None or isinstance(result.next, int):
            return found, result.next
        assert result.next > start
        start = result.next


@pytest.mark.repeats("filled", "rows_examined", "rows_max")
@pytest.mark.parametrize("rows_max", [pytest.param(1, marks=pytest.mark.long), 3, 1_000])
@pytest.mark.parametrize("rows_examined", [2, 10_000])
@pytest.mark.parametrize("prefix", [b"", b"b/", b"c\xff", b"none"])
def test_a_range_is_read_correctly_at_every_retained_revision(
    filled: HistoryHarness, monkeypatch: pytest.MonkeyPatch, prefix: bytes, rows_examined: int, rows_max: int
) -> None:
    """Planted bugs: a key that was deleted later is missing; a key that was created later is included; a page ends
    before a key that was reconstructed from the history; a key whose value was not kept is silently omitted.
    """
    monkeypatch.setattr(range_search, "_EXAMINED_MAX", rows_examined)
    monkeypatch.setattr(limits, "STEP_ROWS", 2)
    oldest, current = filled.engine.history.extent.oldest, len(filled.states) - 1
    refused = 0
    for revision in range(oldest - 1, current + 1):
        state = filled.states[revision]
        expected = [[key, *state[key]] for key in KEYS if key in state and key.startswith(prefix)]
        found, kept = pages(filled, prefix, revision, rows_max)
        assert found == expected[: len(found)]
        if kept is None:
            assert len(found) == len(expected)
            continue
        refused += 1
        assert oldest > 1
        assert revision < kept <= current
        known = pages(filled, prefix, kept, 1_000)[1]
        assert known is None or rows_examined < len(KEYS), (
            "the revision that is named is one at which the answer is known"
        )
    assert refused < (current - oldest) // 2


def test_pages_are_bounded_by_their_bytes(harness: HistoryHarness) -> None:
    """Half of the keys have changed since, so their values come from the history."""
    values = {b"k%d" % number: bytes([number]) * (ANSWER_BYTES_MAX // 2) for number in range(6)}
    for key, value in values.items():
        harness.write({key: value})
    harness.write({b"k1": b"", b"k3": None, b"k5": b"later"})
    start, found = b"", dict[bytes, bytes]()
    while True:
        result = harness.request(ipc.KEYS, start, b"", 6)
        assert len(result.rows) <= 2
        found |= {key: value for key, value, _ in result.rows}
        if result.next is None:
            break
        start = result.next
    assert found == values


def test_keys_with_a_ttl_are_included_and_internal_keys_are_not(harness: HistoryHarness) -> None:
    harness.write({limits.TOKENS_KEY: b"secret", b"a": b"1"})
    harness.engine.write({b"b": (b"2", 2, 5_000, 0)}, AppliedPosition(2, 2, 1_000), events=[(2, 1_002, [b"b", b"2"])])
    assert harness.request(ipc.KEYS, b"", b"", 2).rows == [[b"a", b"1", 1], [b"b", b"2", 2]]


def test_a_page_that_ends_among_deleted_keys_has_no_later_key(harness: HistoryHarness, monkeypatch) -> None:
    monkeypatch.setattr(range_search, "_EXAMINED_MAX", 2)
    revision = harness.write(dict.fromkeys(KEYS, b"v"))
    harness.write(dict.fromkeys(KEYS[:-1]))
    assert [row[0] for row in pages(harness, b"", revision, 1_000)[0]] == KEYS
