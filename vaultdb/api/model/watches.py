"""The types of watches: what to watch, the events, and how a front end encodes them."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple, Protocol

from vaultdb import limits
from vaultdb.api.model.chunks import ChunkSource
from vaultdb.api.model.levels import parse_number
from vaultdb.api.model.ranges import Range
from vaultdb.kv.store import LEASE_ENDED, LEASE_REVOKED, TTL_EXPIRED, Author

_CAUSES = {TTL_EXPIRED: "ttl_over", LEASE_ENDED: "lease_ended", LEASE_REVOKED: "lease_revoked"}


class WatchSpec(NamedTuple):
    """Describes a watch of a range of keys."""

    range: Range
    position: int | None = None
    """The watch reports the changes after this revision. None means the current revision."""
    keys_only: bool = False
    conflate: bool = False
    """Whether a client that falls behind gets only the latest value of each key."""
    progress_ms: int | None = None
    """The interval between progress events. None means the default."""


ChangeEvent = tuple[int, int, list[bytes | None], Author | None]
"""The changes of one revision, as a tuple of four items: the revision, its time in ms by the cluster's replicated
clock, a flat list of alternating keys and values, and the author if known (kv/store.py). A value of None means that the
key was deleted.
"""

EncodeBody = Callable[[int, list[bytes | None], bool, Author | None], bytes]
"""Encodes the part of a change that is the same for all watches of a range. The arguments are the time of the change,
[key, value or None, …], whether to omit the values, and the author.
"""


class ChangesReply(NamedTuple):
    """The fields of a Changes message from storage (wire/ipc.py)."""

    revision: int
    oldest: int
    events: list[ChangeEvent]
    purges: bool = False
    """Whether one of the events purged a key. Cached events may then contain purged values, and must be dropped."""
    is_large: bool = False
    """Whether the only event is a large revision, which was fetched in parts."""


class WatchEncoder(Protocol):
    """Encodes the events of a watch for one protocol, such as Server-Sent Events."""

    @property
    def change_body(self) -> EncodeBody:
        """The function that encodes the part of a change that is the same for all watches of a range."""
        ...

    def change_body_parts(
        self, clock_ms: int, parts: Iterable[list[bytes | None]], keys_only: bool, by: Author | None
    ) -> Iterator[bytes]:
        """Encode the same bytes as `change_body` gradually, from consecutive parts of the keys and values."""
        ...

    def change_head(self, revision: int, previous: int, from_revision: int | None = None, parts: int = 0) -> bytes: ...

    def progress(self, revision: int, previous: int) -> bytes: ...

    def compacted(self, oldest_revision: int, reason: str) -> bytes: ...

    def dropped(self, reason: str) -> bytes: ...


class OpenWatch(ChunkSource, Protocol):
    """A watch that is being sent."""

    @property
    def position(self) -> int:
        """The revision up to which everything has been sent."""
        ...

    @property
    def is_mid_change(self) -> bool:
        """Whether the last chunk ended in the middle of a change, which the next chunk continues."""
        ...


def parse_progress_ms(name: str, text: str) -> int:
    """Parse the interval between progress events. Raises BadRequest, naming the parameter `name`."""
    return parse_number(name, text, limits.WATCH_PROGRESS_MS_MIN, limits.WATCH_PROGRESS_MS_MAX)


def author_of(by: Author | None) -> tuple[str | None, str | None]:
    """Return the name of the token that made a change, and the cause of an automatic deletion. Either may be None."""
    cause, name = by if isinstance(by, list) else (by, None) if isinstance(by, int) else (None, by)
    return name, None if cause is None else _CAUSES[cause]
