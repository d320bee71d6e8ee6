"""Hashes the state at the same log index on every node, so that replicas can be compared while they change.

Each log entry carries a timestamp. The first entry of an hour is therefore the same on all nodes, and the applier ends
its batch there. The hashes are shown in /status, and vaultdb/health compares them.
"""

from __future__ import annotations

from collections import deque
from typing import Any

from vaultdb.runtime import slices
from vaultdb.storage.background import NEVER_NS, PAUSE_FACTOR
from vaultdb.storage.db.engine import Engine
from vaultdb.storage.integrity.digest import StateDigest

_HASHES_KEPT = 3
"""The number of recent state hashes to report. Nodes finish hashing at different times, so their latest hashes alone
may not be comparable.
"""


class StateHasher:
    """Computes the hourly state hashes, one at a time. Close it before the engine."""

    def __init__(self, engine: Engine, *, enabled: bool) -> None:
        self._engine = engine
        self._enabled = enabled
        self._digest: StateDigest | None = None
        self._finished: deque[dict[str, Any]] = deque(maxlen=_HASHES_KEPT)
        self.next_ns = NEVER_NS
        """The time at which `advance` next has work."""

    def begin(self, now_ns: int) -> None:
        """Start hashing the current state, unless an earlier state is still being hashed."""
        if self._enabled and self._digest is None:
            self._digest = StateDigest(self._engine)
            self.next_ns = now_ns

    def advance(self, now_ns: int) -> None:
        """Hash the next few keys, if a hash is in progress and its pause is over. Raises CorruptData or IoFailed."""
        if self._digest is None or now_ns < self.next_ns:
            return
        began_ns = slices.clock()
        is_complete = self._digest.advance()
        self.next_ns = now_ns + PAUSE_FACTOR * (slices.clock() - began_ns)
        if is_complete:
            done, self._digest, self.next_ns = self._digest, None, NEVER_NS
            self._finished.append({"applied_index": done.position.applied_index, "digest": done.hexdigest()})

    def statistics(self) -> list[dict[str, Any]]:
        """Return the latest hashes, oldest first."""
        return list(self._finished)

    def close(self) -> None:
        """Abandon the hash in progress, and release its snapshot of the database."""
        if self._digest is not None:
            self._digest.close()
            self._digest, self.next_ns = None, NEVER_NS
