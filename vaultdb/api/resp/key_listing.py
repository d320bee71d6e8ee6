"""Lists the keys that match a pattern."""

from __future__ import annotations

from vaultdb import limits
from vaultdb.api.model.levels import ConsistencyLevel
from vaultdb.api.model.node import Node
from vaultdb.api.model.ranges import Range
from vaultdb.api.model.scans import ScanSpec
from vaultdb.api.resp.datatypes.scanning import ScanPattern
from vaultdb.api.resp.patterns import GlobPattern
from vaultdb.api.resp.replies import LimitExceeded
from vaultdb.runtime import loop_slices

JOB = "Redis key listing"
_STEP_COMPARISONS = 500_000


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
