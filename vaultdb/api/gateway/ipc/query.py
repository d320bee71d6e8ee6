"""A question to a sibling process that is answered by one message."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Generic, TypeVar

from vaultdb.api.gateway.ipc.channel import WHEN_LOST_ONLY
from vaultdb.errors import VaultError
from vaultdb.wire.codec import pack

T = TypeVar("T")


@dataclass(slots=True, eq=False)
class IpcQuery(Generic[T]):
    """A question with a future for its answer, for a lane to send (lane.Batch). Make it in the event loop."""

    deadline_ns: int
    kind: int
    fields: tuple[object, ...]
    """The fields that follow the number of the message."""
    parse_reply: Callable[..., T]
    """Makes the result from the fields of the answer, or raises a VaultError."""
    on_timeout: Callable[[bool], T]
    """Called with the `sent` of lane.Batch if there is no answer. Returns the result, or raises a VaultError."""
    resend_after_ns: int | None = WHEN_LOST_ONLY
    future: asyncio.Future[T] = field(default_factory=lambda: asyncio.get_running_loop().create_future(), init=False)
    sent_ns: int = field(default=0, init=False)

    def frame(self, instance_id: int, number: int) -> bytes:
        return pack((self.kind, instance_id, number, *self.fields))

    def is_awaited(self) -> bool:
        return not self.future.done()

    def on_reply(self, *fields: Any) -> None:
        self._resolve(partial(self.parse_reply, *fields))

    def on_rejected(self, error: Callable[[], VaultError]) -> None:
        if self.is_awaited():
            self.future.set_exception(error())

    def expire(self, sent: bool) -> None:
        self._resolve(partial(self.on_timeout, sent))

    def _resolve(self, result: Callable[[], T]) -> None:
        """End the future, unless it was given up."""
        if self.is_awaited():
            try:
                self.future.set_result(result())
            except VaultError as error:
                self.future.set_exception(error)


def storage_timeout_message(sent: bool, min_revision: int = 0) -> str:
    """The reason why storage did not answer a question in time that waits for `min_revision`. `sent` is that of
    lane.Batch.
    """
    if not sent:
        return "the storage process of this node is not there"
    if min_revision:
        return f"this node did not reach revision {min_revision} in time"
    return "the storage process of this node did not answer in time"
