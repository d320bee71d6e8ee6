"""Lists the keys that match a pattern."""

from __future__ import annotations

from vaultdb import limits
from vaultdb.api.model.levels import ConsistencyLevel
from vaultdb.api.model.node import Node
from vaultdb.api.model.ranges import Range
from vaultdb.api.model.scans import ScanSpec
from vaultdb.api.resp.patterns import GlobPattern
from vaultdb.api.resp.replies import CommandError


async def matching_keys(node: Node, text: bytes, level: ConsistencyLevel) -> list[bytes]:
    """Return all keys that match the glob pattern `text`. Raises CommandError if they do not fit into one reply, or
    Rejected.
    """
    pattern = GlobPattern(text)
    found: list[bytes] = []
    size_bytes = 0
    async for rows in node.scans.rows(ScanSpec(Range.of_prefix(pattern.prefix), level, keys_only=True)):
        matching = [key for key, _, _ in rows if pattern.matches(key)]
        found += matching
        size_bytes += sum(map(len, matching)) + 8 * len(matching)
        if size_bytes > limits.REDIS_ANSWER_BYTES_MAX:
            raise CommandError(
                f"ERR the reply would exceed the limit of {limits.REDIS_ANSWER_BYTES_MAX} bytes; use SCAN"
            )
    return found
