"""Redis glob patterns: `*`, `?`, `[a-z]`, `[^a-z]`, and a backslash that escapes the next byte."""

from __future__ import annotations

import re
from typing import Generic, TypeVar

T = TypeVar("T")

_STAR, _ANY, _OPEN, _CLOSE, _ESCAPE = b"*?[]\\"


class GlobPattern:
    def __init__(self, text: bytes) -> None:
        self.prefix = b""
        """The literal prefix with which every matching key begins."""
        pieces = [b""]
        is_literal = True
        position = 0
        while position < len(text):
            byte = text[position]
            position += 1
            if byte in (_STAR, _ANY, _OPEN):
                is_literal = False
            if byte == _STAR:
                pieces.append(b"")
            elif byte == _ANY:
                pieces[-1] += b"."
            elif byte == _OPEN:
                group, position = _character_class(text, position)
                pieces[-1] += group
            else:
                if byte == _ESCAPE and position < len(text):
                    byte = text[position]
                    position += 1
                pieces[-1] += re.escape(bytes((byte,)))
                if is_literal:
                    self.prefix += bytes((byte,))
        # Every piece between two stars has a fixed length, so its leftmost match is as good as any other. Atomic groups
        # (?>) therefore prevent backtracking, and matching takes at most one pass over the key for each piece.
        first, *others = pieces
        found = b"".join(b"(?>.*?%b)" % piece for piece in others[:-1])
        last = b".*%b" % others[-1] if others else b""
        self._regex = re.compile(first + found + last, re.DOTALL)

    def matches(self, key: bytes) -> bool:
        return self._regex.fullmatch(key) is not None


class PrefixIndex(Generic[T]):
    """Finds the items whose prefix begins a text, with one lookup for each length of prefix that is in use."""

    def __init__(self) -> None:
        self._by_length: dict[int, dict[bytes, dict[T, None]]] = {}

    def add(self, prefix: bytes, item: T) -> None:
        self._by_length.setdefault(len(prefix), {}).setdefault(prefix, {})[item] = None

    def remove(self, prefix: bytes, item: T) -> None:
        by_prefix = self._by_length[len(prefix)]
        del by_prefix[prefix][item]
        if not by_prefix[prefix]:
            del by_prefix[prefix]
        if not by_prefix:
            del self._by_length[len(prefix)]

    def find(self, text: bytes, length_min: int = 0) -> list[T]:
        groups = [
            by_prefix.get(text[:length], ()) for length, by_prefix in self._by_length.items() if length >= length_min
        ]
        return [item for group in groups for item in group]


def _character_class(text: bytes, position: int) -> tuple[bytes, int]:
    """Translate the bracket expression at `position` to a regular expression. Also return the position after it."""
    is_negated = text[position : position + 1] == b"^"
    position += is_negated
    members = bytearray()
    while position < len(text) and text[position] != _CLOSE:
        if text[position] == _ESCAPE and position + 1 < len(text):
            members.append(text[position + 1])
            position += 2
        elif text[position + 1 : position + 2] == b"-" and position + 2 < len(text):
            low, high = sorted((text[position], text[position + 2]))
            members += bytes(range(low, high + 1))
            position += 3
        else:
            members.append(text[position])
            position += 1
    inside = b"".join(b"\\x%02x" % byte for byte in sorted(set(members)))
    if not inside:
        return (b"." if is_negated else b"(?!)."), position + 1
    return b"[%b%b]" % (b"^" if is_negated else b"", inside), position + 1
