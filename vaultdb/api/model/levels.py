"""Consistency levels, which say how fresh a read of a key or a range must be.

    linearizable   the read sees every write acknowledged before it began (the default)
    bounded        the state is at most `max_staleness_ms` old
    session        the state has reached `min_revision`
    stale          the state is whatever this node has applied

Every level may have a `min_revision`. The read then also waits for that revision.
"""

from __future__ import annotations

from typing import NamedTuple, TypeVar

from vaultdb.errors import BadRequest

T = TypeVar("T")

DEFAULT = "linearizable"
NO_BOUND = -1
"""A `max_staleness_ms` that requires confirmation by the leader."""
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

    @property
    def needs_consensus(self) -> bool:
        """Whether consensus must be asked. If not, storage alone answers."""
        return self.name in CONSENSUS_LEVELS


LINEARIZABLE = ConsistencyLevel()
STALE = ConsistencyLevel("stale")


def parse_number(name: str, text: str, lowest: int, highest: int) -> int:
    """The value of a parameter that must be a decimal number. Raises BadRequest, naming the parameter."""
    if not (text.isascii() and text.isdigit() and len(text) <= 20 and lowest <= int(text) <= highest):
        raise BadRequest(f"{name} must be a number from {lowest} to {highest}")
    return int(text)
