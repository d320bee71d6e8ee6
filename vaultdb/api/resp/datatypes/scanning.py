"""The options of all SCAN commands, and the cursors of SSCAN, HSCAN and ZSCAN.

Ranks shift, so a scan must continue at a member, but a cursor is a number below 2^53. It therefore consists of the next
member's rank and checksum, and this process remembers the member. Another process, such as that of a script or of
another node, continues at the rank if the checksum matches. Otherwise it starts again, because a scan may repeat
elements but must not miss any.
"""

from __future__ import annotations

import re
from collections import OrderedDict
from zlib import crc32

from vaultdb import limits
from vaultdb.api.resp.arguments import Arguments, parse_integer
from vaultdb.api.resp.datatypes.access import read_items
from vaultdb.api.resp.patterns import GlobPattern
from vaultdb.api.resp.replies import SYNTAX, CommandError
from vaultdb.btree.tree import Tree

CURSORS_MAX = 4_096
_COUNT_DEFAULT = 10
_CHECKSUMS = 2**24
_SMALL_ELEMENTS_MAX, _SMALL_BYTES_MAX = 128, 16 * limits.KIB
"""As in Redis, a small collection is returned at once, whatever COUNT says."""
_CURSOR = re.compile(rb"(?:[+-]?\d{1,20})?")
_EVERYTHING = GlobPattern(b"*")

_next_members: OrderedDict[tuple[bytes, int], bytes] = OrderedDict()


def parse_cursor(text: bytes) -> int:
    if not _CURSOR.fullmatch(text) or abs(cursor := int(text or b"0")) >= 2**64:
        raise CommandError("ERR invalid cursor")
    return cursor


def scan_options(words: Arguments, *, has_type: bool = False) -> tuple[GlobPattern, int, bytes]:
    """Parse the options MATCH, COUNT and TYPE. Raises CommandError."""
    pattern, count, kind = _EVERYTHING, _COUNT_DEFAULT, b""
    for name, value in zip(words[::2], words[1::2], strict=False):
        match name.upper():
            case b"MATCH":
                pattern = GlobPattern(value)
            case b"COUNT" if (count := parse_integer(value)) > 0:
                pass
            case b"TYPE" if has_type:
                kind = value.lower()
            case _:
                raise CommandError(SYNTAX)
    if len(words) % 2:
        raise CommandError(SYNTAX)
    return pattern, count, kind


def scan_tree(key: bytes, cursor: int, tree: Tree, options: Arguments) -> tuple[bytes, list[tuple[bytes, bytes]]]:
    """Return the next cursor, and the matching members with their values. Raises CommandError."""
    pattern, count, _ = scan_options(options if tree else [])
    if len(tree) <= _SMALL_ELEMENTS_MAX and tree.root.size_bytes <= _SMALL_BYTES_MAX:
        count = len(tree)
    start = _rank_of(key, cursor, tree) if cursor else 0
    stop = min(len(tree), start + count)
    while stop > start + 1 and tree.size_between(start, stop) > limits.VALUE_BYTES_MAX:
        stop = (start + stop) // 2
    found = [item for item in read_items(tree, start, stop) if pattern.matches(item[0])]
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
