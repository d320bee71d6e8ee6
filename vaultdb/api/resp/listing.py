"""Lists the keys that match a pattern."""

from __future__ import annotations

from vaultdb import limits
from vaultdb.api.node.node import Node
from vaultdb.api.requests.levels import Level
from vaultdb.api.requests.range_requests import ScanPlan
from vaultdb.api.requests.ranges import Range
from vaultdb.api.resp.patterns import Pattern
from vaultdb.api.resp.replies import Refusal


async def keys_like(node: Node, text: bytes, level: Level) -> list[bytes]:
    """All keys that match the pattern `text`. Raises Refusal if they are too many for one answer, or Rejected."""
    pattern = Pattern(text)
    found: list[bytes] = []
    size_bytes = 0
    async for rows in node.scans.rows(ScanPlan(Range.of_prefix(pattern.prefix), level, keys_only=True)):
        some = [key for key, _, _ in rows if pattern.matches(key)]
        found += some
        size_bytes += sum(map(len, some)) + 8 * len(some)
        if size_bytes > limits.REDIS_ANSWER_BYTES_MAX:
            raise Refusal(f"ERR the answer would have over {limits.REDIS_ANSWER_BYTES_MAX} bytes; use SCAN")
    return found
