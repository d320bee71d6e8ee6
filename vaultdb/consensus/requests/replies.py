"""Sends replies to the api process of this node."""

from __future__ import annotations

from typing import Protocol

from vaultdb.errors import Rejected
from vaultdb.wire import ipc


class ApiChannel(Protocol):
    """The channel to the api process of this node."""

    def send(self, message: bytes) -> bool: ...


class ApiReplies:
    """Sends and counts replies. A reply that cannot be sent is dropped, because the api has its own deadlines."""

    def __init__(self, api: ApiChannel) -> None:
        self._api = api
        self.refused_total = 0
        self.unsent_total = 0

    def send(self, message: ipc.ToApi) -> None:
        if not self._api.send(ipc.encode(message)):
            self.unsent_total += 1

    def refuse(self, instance_id: int, batch: int, error: Rejected) -> None:
        """Tell the api that its request `batch` is refused. This guarantees that no part of it was or will be
        executed.
        """
        self.refused_total += 1
        self.send(ipc.Rejected(instance_id, batch, error.code, str(error), error.retry_after_s))
