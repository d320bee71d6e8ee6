"""Finds large hashes that are stored as JSON and change often. Each change rewrites such a hash completely."""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import Any

from vaultdb import limits
from vaultdb.errors import shown
from vaultdb.kv.commands import PUT, STORE, TURN, Command, Txn
from vaultdb.kv.encoding.hashes import resembles_hash
from vaultdb.runtime.clock import NS_PER_S, monotonic_ns

LARGE_BYTES = 64 * limits.KIB
REWRITES_MIN = 60
"""A hash is reported while this many of its rewrites fall within _WINDOW_NS."""
_WINDOW_NS = 120 * NS_PER_S
_HASHES_MAX = 256


class LargeHashes:
    def __init__(self) -> None:
        self._recent: dict[bytes, tuple[int, deque[int]]] = {}
        """The size of each hash and the times of its latest rewrites. The one that was written last comes last."""

    def observe(self, proposed: Sequence[Command]) -> None:
        """Count the hashes in the commits of Redis transactions, which are the only commands that take turns."""
        commits: list[Any] = [one for one in proposed if type(one) is Txn and one.compares]
        for op in [op for one in commits if one.compares[0].target == TURN for op in one.then]:
            is_plain = op[0] == PUT or (op[0] == STORE and not op.root)
            if is_plain and len(value := op[2]) >= LARGE_BYTES and resembles_hash(value):
                _, times_ns = self._recent.pop(op[1], (0, deque(maxlen=REWRITES_MIN)))
                times_ns.append(monotonic_ns())
                self._recent[op[1]] = len(value), times_ns
                if len(self._recent) > _HASHES_MAX:
                    del self._recent[next(iter(self._recent))]

    def status(self) -> dict[str, Any] | None:
        """Describe the largest hash that is rewritten often, if there is one."""
        for key, (size_bytes, times_ns) in sorted(self._recent.items(), key=lambda item: -item[1][0]):
            if len(times_ns) == REWRITES_MIN and monotonic_ns() - times_ns[0] < _WINDOW_NS:
                return {"key": shown(key), "size_bytes": size_bytes}
        return None


def without_key(status: dict[str, Any]) -> dict[str, Any]:
    """Remove the name of the hash from a node's status, and return that status."""
    if large_hash := status.get("api", {}).get("redis", {}).get("large_hash"):
        large_hash["key"] = None
    return status
