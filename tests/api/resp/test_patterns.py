"""Glob patterns match the same keys as a simple recursive implementation."""

from __future__ import annotations

from hypothesis import given, settings
from hypothesis import strategies as st

from vaultdb.api.resp.patterns import GlobPattern


def matches(pattern: bytes, key: bytes) -> bool:
    """The reference implementation, for `*`, `?` and literals."""
    if not pattern:
        return not key
    if pattern[:1] == b"*":
        return any(matches(pattern[1:], key[begin:]) for begin in range(len(key) + 1))
    return bool(key) and pattern[:1] in (b"?", key[:1]) and matches(pattern[1:], key[1:])


@settings(deadline=None)
@given(
    pattern=st.lists(st.sampled_from([b"*", b"?", b"a", b"b", b"\n"]), max_size=8).map(b"".join),
    key=st.lists(st.sampled_from([b"a", b"b", b"\n"]), max_size=8).map(b"".join),
)
def test_stars(pattern: bytes, key: bytes) -> None:
    compiled = GlobPattern(pattern)
    assert compiled.matches(key) is matches(pattern, key)
    assert not compiled.matches(key) or key.startswith(compiled.prefix)


def test_groups_and_escapes() -> None:
    for pattern, yes, no in (
        (b"h[ae]llo", b"hallo", b"hillo"),
        (b"h[^e]llo", b"hallo", b"hello"),
        (b"h[c-a]llo", b"hbllo", b"hdllo"),
        (b"h\\*llo", b"h*llo", b"hello"),
        (b"[\\]]*", b"]x", b"x]"),
        (b"a[", b"", b"a"),
        (b"[]a", b"", b"a"),
        (b"\\", b"\\", b""),
    ):
        assert not yes or GlobPattern(pattern).matches(yes), pattern
        assert not GlobPattern(pattern).matches(no), pattern
    assert GlobPattern(b"user:\\*:?x").prefix == b"user:*:"


def test_a_pattern_with_many_stars_is_matched_quickly() -> None:
    """Catches: backtracking over every way to divide a key among the stars, which takes exponential time."""
    assert not GlobPattern(b"*a" * 200 + b"*b").matches(b"a" * 4_096)
