"""The records of reads in flight. They have a module of their own because mypyc cannot compile Structs."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial

from msgspec import Struct

from vaultdb.api.gateway.ipc.channel import MakeRequest
from vaultdb.api.gateway.stages import API, StageTimer
from vaultdb.api.model.levels import ConsistencyLevel
from vaultdb.api.model.results import OnValues, ReadIndex
from vaultdb.errors import Unavailable
from vaultdb.runtime.histograms import Histogram

ErrorFactory = Callable[[], Exception]
"""Creates a new error for each read, because a shared exception would accumulate tracebacks."""


class ClientRead(Struct):
    """One caller's read of one or more keys from a consistent state."""

    keys: Sequence[bytes]
    level: ConsistencyLevel
    callback: OnValues
    times: Histogram
    started_ns: int
    stages: StageTimer | None = None
    skipped_index: ReadIndex | None = None
    """The read index, while the values are being fetched without waiting for it."""

    def record_latency(self, now_ns: int) -> None:
        self.times.observe(now_ns - self.started_ns, len(self.keys))
        if self.stages is not None:
            self.stages.enter(API, now_ns)


class ReadQuery(Struct, eq=False):
    """A `PendingMessage` that serves many reads. Unlike `IpcQuery` it uses callbacks, which are faster than a
    future.
    """

    deadline_ns: int
    request: MakeRequest
    resend_after_ns: int | None
    on_reply: Callable[..., None]
    on_rejected: Callable[[ErrorFactory], None]
    timeout_message: Callable[[bool], str]
    """Returns the error message for a timeout, given whether the query was sent."""
    sent_ns: int = 0

    def is_awaited(self) -> bool:
        return True

    def expire(self, sent: bool) -> None:
        self.on_rejected(partial(Unavailable, self.timeout_message(sent)))
