"""The options of all SCAN commands, and the cursors of SSCAN, HSCAN and ZSCAN.

Ranks shift, so a scan must continue at a member, but a cursor is a number below 2^53. It therefore consists of the next
member's rank and checksum, and this process remembers the member. Another process, such as that of a script or of
another node, continues at the rank if the checksum matches. Otherwise it starts again, because a scan may repeat
elements but must not miss any.
"""

from __future__ import annotations

import re
from collections import OrderedDict
from collections.abc import Collection
from zlib import crc32

from vaultdb import limits
from vaultdb.api.resp.arguments import Arguments, parse_integer
from vaultdb.api.resp.datatypes.access import check_reply
from vaultdb.api.resp.patterns import GlobPattern
from vaultdb.api.resp.replies import SYNTAX, CommandError, LimitExceeded
from vaultdb.btree.tree import Tree

CURSORS_MAX = 4_096
_COUNT_DEFAULT = 10
_CHECKSUMS = 2**24
_SMALL_ELEMENTS_MAX, _SMALL_BYTES_MAX = 128, 16 * limits.KIB
"""As in Redis, a small collection is returned at once, whatever COUNT says."""
_CURSOR = re.compile(rb"(?:[+-]?\d{1,20})?")
_PATTERN_BYTES_MAX, _PATTERN_BRACKETS_MAX = 2 * limits.KEY_BYTES_MAX, 256
_MATCH_COMPARISONS_MAX = 256 * limits.VALUE_BYTES_MAX
"""Neither compiling nor matching a pattern can be interrupted, so both are limited."""

_next_members: OrderedDict[tuple[bytes, int], bytes] = OrderedDict()


class ScanPattern(GlobPattern):
    """A pattern whose cost is limited. Raises LimitExceeded."""

    def __init__(self, text: bytes) -> None:
        if len(text) > _PATTERN_BYTES_MAX or text.count(b"[") > _PATTERN_BRACKETS_MAX:
            raise LimitExceeded(
                f"ERR the pattern exceeds the limit of {_PATTERN_BYTES_MAX} bytes or {_PATTERN_BRACKETS_MAX} opening"
                " brackets; use a shorter one"
            )
        super().__init__(text)
        self._searched_bytes = len(text.partition(b"*")[2])
        """The length of the part that may be compared at every position of a member."""

    def select(self, items: Collection[tuple[bytes, bytes]]) -> list[tuple[bytes, bytes]]:
        """Return the items whose keys match."""
        length = self._searched_bytes
        if length and sum([len(key) * min(len(key), length) for key, _ in items]) > _MATCH_COMPARISONS_MAX:
            raise LimitExceeded(
                "ERR the pattern is too long for members of this size; use at most"
                f" {_MATCH_COMPARISONS_MAX // limits.VALUE_BYTES_MAX} bytes after its first *"
            )
        return [item for item in items if self.matches(item[0])]


_EVERYTHING = ScanPattern(b"*")


def parse_cursor(text: bytes) -> int:
    if not _CURSOR.fullmatch(text) or abs(cursor := int(text or b"0")) >= 2**64:
        raise CommandError("ERR invalid cursor")
    return cursor


def scan_options(words: Arguments, *, has_type: bool = False) -> tuple[ScanPattern, int, bytes]:
    """Parse the options MATCH, COUNT and TYPE. Raises CommandError."""
    text, count, kind = b"*", _COUNT_DEFAULT, b""
    for name, value in zip(words[::2], words[1::2], strict=False):
        match name.upper():
            case b"MATCH":
                text = value
            case b"COUNT" if (count := parse_integer(value)) > 0:
                pass
            case b"TYPE" if has_type:
                kind = value.lower()
            case _:
                raise CommandError(SYNTAX)
    if len(words) % 2:
        raise CommandError(SYNTAX)
    return _EVERYTHING if text == b"*" else ScanPattern(text), count, kind


def scan_tree(key: bytes, cursor: int, tree: Tree, options: Arguments) -> tuple[bytes, list[tuple[bytes, bytes]]]:
    """Return the next cursor, and the matching members with their values. Raises CommandError."""
    pattern, count, _ = scan_options(options if tree else [])
    if len(tree) <= _SMALL_ELEMENTS_MAX and tree.root.size_bytes <= _SMALL_BYTES_MAX:
        count = len(tree)
    start = _rank_of(key, cursor, tree) if cursor else 0
    stop = min(len(tree), start + count)
    while stop > start + 1 and tree.size_between(start, stop) > limits.VALUE_BYTES_MAX:
        stop = (start + stop) // 2
    check_reply(tree, start, stop)
    found = [item for chunk in tree.chunks(start, stop) for item in pattern.select([*zip(*chunk, strict=True)])]
    return b"%d" % (_cursor_at(key, stop, tree) if stop < len(tree) else 0), found


def _cursor_at(key: bytes, rank: int, tree: Tree) -> int:
    member, _ = tree.at(rank)
    cursor, prefix = rank * _CHECKSUMS + crc32(member) % _CHECKSUMS, member[: limits.KEY_BYTES_MAX]
    if tree.rank(prefix) == rank:
        _next_members[key, cursor] = prefix
        _next_members.move_to_end((key, cursor))
        if len(_next_members) > CURSORS_MAX:
            _next_members.popitem(last=False)
    return cursor


def _rank_of(key: bytes, cursor: int, tree: Tree) -> int:
    if (member := _next_members.get((key, cursor))) is not None:
        return tree.rank(member)
    rank, checksum = divmod(cursor, _CHECKSUMS)
    return rank if 0 <= rank < len(tree) and crc32(tree.at(rank)[0]) % _CHECKSUMS == checksum else 0
