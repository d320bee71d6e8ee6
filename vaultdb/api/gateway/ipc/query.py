"""A query to the node's consensus or storage process that is answered by one message."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Generic, TypeVar

from vaultdb.api.gateway.ipc.channel import WHEN_LOST_ONLY, MakeRequest
from vaultdb.errors import VaultError

T = TypeVar("T")


@dataclass(slots=True, eq=False)
class IpcQuery(Generic[T]):
    """A `PendingMessage` whose reply resolves a future. Create it in the event loop."""

    deadline_ns: int
    request: MakeRequest
    on_timeout: Callable[[bool], T]
    """Called on a timeout, with whether the query was sent. Returns the result, or raises a VaultError."""
    resend_after_ns: int | None = WHEN_LOST_ONLY
    future: asyncio.Future[T] = field(default_factory=lambda: asyncio.get_running_loop().create_future(), init=False)
    sent_ns: int = field(default=0, init=False)

    def is_awaited(self) -> bool:
        return not self.future.done()

    def on_reply(self, reply: T) -> None:
        self._resolve(lambda: reply)

    def on_rejected(self, error: Callable[[], VaultError]) -> None:
        if self.is_awaited():
            self.future.set_exception(error())

    def expire(self, sent: bool) -> None:
        self._resolve(partial(self.on_timeout, sent))

    def _resolve(self, result: Callable[[], T]) -> None:
        """Resolve the future with what `result` returns or raises, unless it is already done or cancelled."""
        if self.is_awaited():
            try:
                self.future.set_result(result())
            except VaultError as error:
                self.future.set_exception(error)


def storage_timeout_message(sent: bool, min_revision: int = 0) -> str:
    """Return the error message for a storage query that timed out. `sent` says whether it was sent, and `min_revision`
    is the revision that it waited for.
    """
    if not sent:
        return "the storage process of this node is not running"
    if min_revision:
        return f"this node did not reach revision {min_revision} in time"
    return "the storage process of this node did not answer in time"
