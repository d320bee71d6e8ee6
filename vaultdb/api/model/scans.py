"""The types of range scans: what to read, and the pages and streams that a scan returns."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterable
from typing import Any, Generic, NamedTuple, Protocol, TypeVar

from vaultdb.api.model.chunks import ChunkSource
from vaultdb.api.model.levels import LINEARIZABLE, REVISION_MAX, ConsistencyLevel
from vaultdb.api.model.ranges import Range
from vaultdb.errors import VaultError
from vaultdb.wire import ipc

T = TypeVar("T")

Row = tuple[bytes, bytes | None, int]
"""One key of a scan: the key, its value and its revision. The value is None if only keys were requested."""

Expander = Callable[[list[Row], Any], AsyncIterator[list[Row] | bytes]]
"""Yields the rows of a stream, with further chunks between them. Its second argument is a function that returns a
PageReader for some of their keys, which uses the scan's snapshot and must not be closed.
"""

PAGE_KEYS_DEFAULT = 1_000
PAGE_KEYS_MAX = 10_000
"""The maximum number of keys in one page. Streams have no such limit."""
STREAM_KEYS_MAX = REVISION_MAX


class ScanSpec(NamedTuple):
    """Describes a scan of a range of keys."""

    range: Range = Range()
    level: ConsistencyLevel = LINEARIZABLE
    limit: int | None = None
    """The maximum number of keys to return. None means PAGE_KEYS_DEFAULT for a page, and all keys for a stream."""
    cursor: str | None = None
    """The cursor that an earlier page returned, or None for a new scan. With a cursor, the scan continues after that
    page, and all other fields except `limit`, `is_final` and `marked` are ignored.
    """
    keys_only: bool = False
    reverse: bool = False
    revision_at_least: int = 0
    """Keys that were last written before this revision are skipped."""
    revision: int = ipc.NOW
    """The earlier revision to read, or ipc.NOW for the current state."""
    time_ms: int | None = None
    """A wall-clock time that selects the revision, instead of `revision`."""
    is_monitoring: bool = False
    """Whether the scan only counts keys for monitoring, as for INFO. Such a scan is not recorded as a client's read, so
    it does not stop the node from batching its commits, which the node does while no client is reading.
    """
    is_final: bool = False
    """Whether the scan ends once it has returned `limit` keys, so that no cursor is kept for the rest of the range."""
    expand: Expander | None = None
    marked: set[bytes] | None = None
    """A scan of an earlier revision adds the keys of the marked strings (kv/encoding/hashes.py) that it reads to this
    set.
    """


class ScanState(NamedTuple):
    """Identifies the state of the store that a scan reads."""

    revision: int
    applied_index: int
    consistency: str
    """The name of the consistency level at which the scan began."""
    staleness_ms: int | None
    """The maximum age of the state when the scan began, or None if it is unknown."""


class RangePage(NamedTuple, Generic[T]):
    """One page of a scan. Each item in `rows` is one key, converted by the function that the caller supplied."""

    state: ScanState
    cursor: str | None
    """The cursor for the next page, or None if there are no more keys."""
    rows: list[T]


class ScanEncoder(Protocol):
    """Encodes a streamed scan for one protocol."""

    def begin(self, revision: int) -> bytes: ...

    def rows(self, rows: list[Row]) -> Iterable[bytes]:
        """Encode a batch of (key, value, revision) tuples as chunks of the stream. No tuple is split between two
        chunks.
        """
        ...

    def end(self, count: int, cursor: str | None) -> bytes:
        """Encode the end of a scan that returned `count` keys. `cursor` is set if the scan stopped at its limit."""
        ...

    def error(self, error: VaultError) -> bytes:
        """Encode the end of a scan that failed."""
        ...


class OpenScan(ChunkSource, Protocol):
    """A scan that is being streamed."""

    @property
    def state(self) -> ScanState: ...
