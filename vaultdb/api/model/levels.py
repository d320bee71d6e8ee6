"""Consistency levels, which say how fresh a read of a key or a range must be.

    linearizable   the read sees every write acknowledged before it began (the default)
    bounded        the state is at most `max_staleness_ms` old
    session        the state has reached `min_revision`
    stale          the state is whatever this node has applied

Every level may have a `min_revision`. The read then also waits for that revision.
"""

from __future__ import annotations

from typing import NamedTuple

from vaultdb.errors import BadRequest

DEFAULT = "linearizable"
NO_BOUND = -1
"""The `max_staleness_ms` of all levels except `bounded`. Consensus reads it as a request for a fresh read index."""
STALENESS_MS_MAX = 3_600_000
REVISION_MAX = (1 << 56) - 1

LEVELS = ("linearizable", "bounded", "session", "stale")
CONSENSUS_LEVELS = ("linearizable", "bounded")
"""The levels that need a read index from consensus."""


class ConsistencyLevel(NamedTuple):
    """The freshness that a read requires. The read waits until the node can provide it, and fails if that takes too
    long.
    """

    name: str = DEFAULT
    max_staleness_ms: int = NO_BOUND
    min_revision: int = 0
    covers_all_keys: bool = False
    """Whether the read must reflect recent writes to all keys, because the caller uses the store's revision from the
    result. If false, only the keys that are read need to be up to date.
    """

    @property
    def needs_consensus(self) -> bool:
        """Whether a read at this level needs a read index from the consensus process. If not, storage alone
        answers it.
        """
        return self.name in CONSENSUS_LEVELS


LINEARIZABLE = ConsistencyLevel()
LATEST = ConsistencyLevel(covers_all_keys=True)
STALE = ConsistencyLevel("stale")


def parse_number(name: str, text: str, lowest: int, highest: int) -> int:
    """Parse a decimal number between two inclusive limits. Raises BadRequest, naming the parameter `name`."""
    if not (text.isascii() and text.isdigit() and len(text) <= 20 and lowest <= int(text) <= highest):
        raise BadRequest(f"{name} must be a number from {lowest} to {highest}")
    return int(text)
