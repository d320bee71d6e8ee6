"""Lists the keys that match a pattern, for KEYS and SCAN."""

from __future__ import annotations

import secrets
from collections import OrderedDict

from msgpack import unpackb

from vaultdb import limits
from vaultdb.api.model.levels import ConsistencyLevel
from vaultdb.api.model.node import Node, read_parts
from vaultdb.api.model.ranges import Range
from vaultdb.api.model.scans import PAGE_KEYS_MAX, ScanSpec
from vaultdb.api.resp.arguments import Arguments
from vaultdb.api.resp.datatypes.scanning import CURSORS_MAX, ScanPattern, parse_cursor, scan_options
from vaultdb.api.resp.patterns import GlobPattern
from vaultdb.api.resp.replies import CommandError, LimitExceeded
from vaultdb.api.resp.txn.buffer import TxnBuffer
from vaultdb.kv.store import VALUE_FIELD
from vaultdb.runtime import loop_slices

JOB = "Redis key listing"
_STEP_COMPARISONS = 500_000
_TYPED_KEYS_MAX = limits.REDIS_ANSWER_BYTES_MAX // limits.VALUE_BYTES_MAX
"""The maximum number of keys in one page of SCAN with TYPE, which has to read their values."""
_SCRIPT_COUNT_MIN = 1_000
"""Each page costs a script a round trip and a cursor, so it gets larger pages than it may have asked for."""


class ScanCursors:
    """Maps the cursors of SCAN to the keys at which the scans continue.

    Cursors are below 2^53, because some clients keep them in a float. They are valid only in this process, not on
    another node or after a restart.
    """

    def __init__(self) -> None:
        self._next = 1 + secrets.randbits(52)
        self._next_keys: OrderedDict[int, bytes] = OrderedDict()

    def add(self, key: bytes) -> int:
        """Return a new cursor that continues at `key`. Beyond CURSORS_MAX cursors, the oldest one is dropped."""
        number = self._next
        self._next = number % (2**53 - 1) + 1
        self._next_keys[number] = key
        if len(self._next_keys) > CURSORS_MAX:
            self._next_keys.popitem(last=False)
        return number

    def find(self, number: int) -> bytes:
        """Return the key at which a cursor continues. Raises CommandError if the cursor is unknown."""
        if (key := self._next_keys.get(number)) is None:
            raise CommandError("ERR this cursor has expired or comes from another node; restart the scan with cursor 0")
        return key


_cursors = ScanCursors()


async def scan_page(
    node: Node, prefix: bytes, arguments: Arguments, level: ConsistencyLevel, count_min: int = 1
) -> tuple[bytes, list[bytes]]:
    """Execute SCAN on the keys with `prefix`. Return the next cursor, and the keys with their prefix. Raises
    CommandError or Rejected.
    """
    number = parse_cursor(arguments[0])
    pattern, count, kind = scan_options(arguments[1:], has_type=True)
    range_ = Range.of_prefix(prefix + pattern.prefix)
    if number:
        range_ = range_._replace(start=max(range_.start, _cursors.find(number)))
    if range_.end and range_.start >= range_.end:
        return b"0", []
    limit = min(max(count, count_min), _TYPED_KEYS_MAX if kind else PAGE_KEYS_MAX)
    page = await node.scans.keys(ScanSpec(range_, level, limit))
    keys = await select_keys(pattern, [key for key, _, _ in page.rows], prefix)
    if kind:
        keys = await _of_type(node, keys, kind, level)
    return b"%d" % (_cursors.add(page.next) if page.more else 0), keys


async def _of_type(node: Node, keys: list[bytes], kind: bytes, level: ConsistencyLevel) -> list[bytes]:
    parts, selected = await read_parts(node, keys, level, 2 * limits.REDIS_ANSWER_BYTES_MAX), []
    for key, found in zip(keys, [one for part in parts for one in part.found], strict=True):
        if found is not None and len(found[VALUE_FIELD]) > limits.STEP_BYTES:  # It may have to be decoded as JSON.
            await loop_slices.checkpoint(JOB)
        if found is not None and TxnBuffer({key: found}, 0).type_of(key).encode() == kind:
            selected.append(key)
    return selected


async def list_for_script(node: Node, request: bytes, level: ConsistencyLevel) -> list[bytes]:
    """Execute KEYS or SCAN for a script. `request` is [name, key prefix, argument, ...] in msgpack. Return the next
    cursor, followed by the keys with their prefix. Raises CommandError or Rejected.
    """
    name, prefix, *arguments = unpackb(request)
    if name == "keys":
        return [b"0", *await matching_keys(node, prefix + arguments[0], level)]
    cursor, keys = await scan_page(node, prefix, arguments, level, _SCRIPT_COUNT_MIN)
    return [cursor, *keys]


async def matching_keys(node: Node, text: bytes, level: ConsistencyLevel) -> list[bytes]:
    """Return all keys that match the glob pattern `text`. Raises LimitExceeded if they do not fit into one reply,
    or Rejected.
    """
    pattern = ScanPattern(text)
    found: list[bytes] = []
    size_bytes = 0
    async for rows in node.scans.rows(ScanSpec(Range.of_prefix(pattern.prefix), level, keys_only=True)):
        matching = await select_keys(pattern, [key for key, _, _ in rows])
        found += matching
        size_bytes += sum(map(len, matching)) + 8 * len(matching)
        if size_bytes > limits.REDIS_ANSWER_BYTES_MAX:
            raise LimitExceeded(
                f"ERR the reply would exceed the limit of {limits.REDIS_ANSWER_BYTES_MAX} bytes; use SCAN"
            )
    return found


async def select_keys(pattern: GlobPattern, keys: list[bytes], prefix: bytes = b"") -> list[bytes]:
    """Return the keys that match after their prefix. At worst, a match takes the square of the key's length."""
    found, comparisons = [], 0
    for key in keys:
        if (comparisons := comparisons + len(key) ** 2) > _STEP_COMPARISONS:
            comparisons = 0
            await loop_slices.checkpoint(JOB)
        if pattern.matches(key.removeprefix(prefix)):
            found.append(key)
    return found
