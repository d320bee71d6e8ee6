"""Lets the watches and mirrors (local copies of key ranges) of a client find out how up to date they are. This module
does no I/O.

A linearizable read of a missing key returns a revision that includes every write acknowledged before the read was sent.
That revision and the time of sending are called a proof. A copy that has reached the revision is no older than the
request, however late the reply arrives and whichever node sends it. A proof applies only to copies from the same
cluster (identity.py).
"""

from __future__ import annotations

import os
from collections import deque
from collections.abc import Callable

PROOFS_MAX = 256
"""The number of proofs (cluster revisions, each with the time at which it was requested) that are kept. A mirror that
lags by more proofs than this reports its data as older than it is.
"""
_MISSING_KEY = f"vaultdb:none:{os.urandom(8).hex()}"


class FreshnessProofs:
    """The cluster revisions that a client has read recently, each with the time at which the read was sent. They show
    how stale a local copy of the data can be. Threads can share an instance.
    """

    def __init__(self, now_ns: Callable[[], int]) -> None:
        self.now_ns = now_ns
        """The clock, in nanoseconds, that measures how stale a local copy of the data is."""
        self.asked_ns = 0
        """When the client last asked for the cluster's current revision. The reply may still be outstanding."""
        self.prefix = ""
        """The prefix of the nonexistent key that is read to learn the cluster's revision. It is empty unless the
        client's token may read only some keys.
        """
        self.revision = 0
        """The latest revision that the cluster is known to have reached."""
        self._proofs: deque[tuple[int, int, str]] = deque(maxlen=PROOFS_MAX)

    @property
    def key(self) -> str:
        """A key that does not exist, which is read only to learn the cluster's current revision."""
        return self.prefix + _MISSING_KEY

    def add(self, asked_ns: int, revision: int, cluster: str) -> None:
        self.revision = revision
        self._proofs.append((asked_ns, revision, cluster))

    def fresh_ns(self, revision: int, cluster: str) -> int:
        """Return the latest time at which a copy of the data at `revision` is known to have been up to date, meaning
        that it includes every write acknowledged before then. Return 0 if no such time is known. `cluster` is the
        id of the copy's cluster, or empty if that is unknown.
        """
        for asked_ns, needed, origin in reversed(self._proofs.copy()):  # another thread may add one
            if needed <= revision and (origin == cluster or not origin or not cluster):
                return asked_ns
        return 0
