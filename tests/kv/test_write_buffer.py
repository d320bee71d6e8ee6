"""Range reads see the stored state merged with the unwritten changes."""

from __future__ import annotations

from unittest.mock import patch

from hypothesis import given
from hypothesis import strategies as st

from vaultdb.kv.state.write_buffer import WriteBuffer

KEYS = st.binary(max_size=2)
STEPS = st.lists(
    st.tuples(st.dictionaries(KEYS, st.none() | st.integers(0, 9), max_size=90), KEYS, KEYS, st.integers(1, 5)),
    max_size=5,
)


@patch("vaultdb.kv.state.write_buffer._READ_AHEAD_MAX", 3)
@given(st.dictionaries(KEYS, st.integers(10, 19)), STEPS)
def test_ranges_merge_stored_and_buffered_keys(
    stored: dict[bytes, int], steps: list[tuple[dict[bytes, int | None], bytes, bytes, int]]
) -> None:
    """Planted bugs: only one page of stored keys is read, so deletions hide the keys after them; keys added after the
    first query are missing from the second; skipping a range that is covered by changes also skips its end.
    """

    def pages(start: bytes, end: bytes, limit: int) -> list[tuple[bytes, int]]:
        return sorted(pair for pair in stored.items() if start <= pair[0] and (not end or pair[0] < end))[:limit]

    unwritten: WriteBuffer[int] = WriteBuffer()
    total = dict(stored)
    for changes, start, end, limit in steps:
        unwritten.changes.update(changes)
        for key, value in changes.items():
            total.pop(key, None)
            if value is not None:
                total[key] = value
        expected = sorted(pair for pair in total.items() if start <= pair[0] and (not end or pair[0] < end))
        assert unwritten.merged_range(pages, start, end, limit) == expected[:limit]
    assert unwritten.take() == {key: value for changes, *_ in steps for key, value in changes.items()}
    assert unwritten.merged_range(pages, b"", b"", 1_000_000) == sorted(stored.items())


def test_buffered_deletes_are_skipped_only_once() -> None:
    """Planted bugs: every query steps over all earlier deletions, so many small deletes of one range take quadratic
    time when applied in one write; once some stored pairs turn out to be deleted, further pairs are fetched one at a
    time.
    """
    stored = [(b"%06d" % number, number) for number in range(20_000)]
    listed = calls = 0

    def pages(start: bytes, end: bytes, limit: int) -> list[tuple[bytes, int]]:
        nonlocal listed, calls
        calls += 1
        assert not end
        first = int(start.rstrip(b"\x00") or b"0")
        found = [pair for pair in stored[first : first + limit + 1] if start <= pair[0]][:limit]
        listed += len(found)
        return found

    unwritten: WriteBuffer[int] = WriteBuffer()
    for _ in range(100):
        keys = [key for key, _ in unwritten.merged_range(pages, b"", b"", 100)]
        unwritten.changes.update(dict.fromkeys(keys))
    unwritten.changes.update(dict.fromkeys(key for key, _ in stored[10_000:15_000]))
    assert unwritten.merged_range(pages, b"", b"", 1) == [(b"015000", 15_000)]
    assert (listed < 150_000, calls < 400) == (True, True), (listed, calls)


def test_keys_between_two_scanned_ranges_are_found() -> None:
    """Planted bug: the two ranges and the keys between them are treated as one covered range."""
    stored = [(b"%02d" % number, number) for number in range(100)]

    def pages(start: bytes, end: bytes, limit: int) -> list[tuple[bytes, int]]:
        return [pair for pair in stored if start <= pair[0] and (not end or pair[0] < end)][:limit]

    unwritten: WriteBuffer[int] = WriteBuffer()
    with patch("vaultdb.kv.state.write_buffer._READ_AHEAD_MAX", 3):
        for low in (10, 50, 20, 15):
            unwritten.changes.update({b"%02d" % number: None for number in range(low, low + 10)})
            start, behind = b"%02d" % low, 30 if low == 15 else low + 10
            assert unwritten.merged_range(pages, start, b"", 1) == [(b"%02d" % behind, behind)]
        assert unwritten.merged_range(pages, b"35", b"", 2) == [(b"35", 35), (b"36", 36)]
        assert unwritten.merged_range(pages, b"05", b"", 6) == [stored[n] for n in (5, 6, 7, 8, 9, 30)]
