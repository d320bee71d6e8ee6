"""The interface of a transport, and the node selection and retries that HTTP and the native port share.

A transport sends each request to any node, and avoids a node for a while after it has failed. A request has one of
three outcomes: a result, Unknown, or another VaultError, which guarantees that it had no effect.
"""

from __future__ import annotations

import asyncio
import base64
import itertools
import json
import random
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any, NamedTuple, Protocol

from bench.chaos.cluster import MachineAddress
from vaultdb.client import AsyncClient
from vaultdb.errors import Rejected, Unknown, VaultError

ATTEMPT_TIMEOUT_S = 3.0
CONNECT_TIMEOUT_S = 1.0
REQUEST_TIMEOUT_S = 12.0
"""How long a client keeps retrying one request."""
_AVOID_NODE_S = 1.0
"""How long a client avoids a node after a failed attempt."""
_RETRY_DELAY_S, _RETRY_DELAY_S_MAX = 0.05, 0.5


class OpResult(NamedTuple):
    """The result of a request: its output, in a form that can be compared with the model's (`WorkloadOp.step`), and the
    revisions that the reply reported.
    """

    output: object
    revision: int | None = None
    """The revision of the state that was read, or that the write created."""
    versions: Mapping[str, int] = {}
    """Maps each key in the reply to the revision that last wrote it, or to 0 if the key does not exist."""
    lease_name: str = ""
    """The name of the lease that was granted."""


class HttpOpReply(NamedTuple):
    headers: Mapping[str, str]
    body: bytes

    @property
    def json(self) -> Any:
        return json.loads(self.body)

    @property
    def revision(self) -> int:
        return int(self.headers["vaultdb-revision"])


class SendHttp(Protocol):
    def __call__(
        self, method: str, path: str, body: object = b"", headers: Mapping[str, str] = ..., *, same_node: bool = False
    ) -> Awaitable[HttpOpReply]:
        """Sends a request and returns the reply. `body` is bytes, or an object to encode as JSON. `same_node` sends the
        request to the node that received the previous one. Raises VaultError for any status other than 200 to 299.
        """
        ...


class SendNative(Protocol):
    def __call__(self, *words: str | int | bytes, same_node: bool = False) -> Awaitable[Any]:
        """Sends a command and returns the reply. Raises VaultError if the reply is an error."""
        ...


class SendableOp(Protocol):
    """A request that can be sent over HTTP, over the native port (Redis protocol), and with the Python client."""

    async def via_http(self, send: SendHttp) -> OpResult: ...
    async def via_native(self, send: SendNative) -> OpResult: ...
    async def via_client(self, client: AsyncClient[str]) -> OpResult: ...


def parse_error(document: Mapping[str, Any]) -> VaultError:
    """Returns the VaultError that a node's error document describes."""
    kind = Rejected if document.get("outcome") == "rejected" else Unknown
    error = kind(str(document.get("detail", document)))
    error.code = str(document.get("code"))
    return error


def may_retry(error: VaultError) -> bool:
    return isinstance(error, Unknown) or error.code in _TRANSIENT_CODES


def to_text(value: bytes) -> str:
    """Returns the value as text, or in base64 if it is not UTF-8, as HTTP does."""
    try:
        return value.decode()
    except UnicodeDecodeError:
        return base64.b64encode(value).decode()


def text_or_none(value: bytes | None) -> str | None:
    return None if value is None else to_text(value)


class OpTransport(ABC):
    """One client's connections to the cluster. It executes one request at a time."""

    def __init__(self, addresses: Sequence[MachineAddress], rng: random.Random) -> None:
        self.addresses = addresses
        self.rng = rng

    @abstractmethod
    async def execute(self, request: SendableOp) -> OpResult:
        """Returns the result. Raises Unknown if the outcome is unknown, and another VaultError if the request had no
        effect.
        """

    async def close(self) -> None:  # noqa: B027
        """Closes the connections."""


class DirectTransport(OpTransport):
    """Keeps one connection to each node, and chooses a node for each request."""

    def __init__(self, addresses: Sequence[MachineAddress], rng: random.Random) -> None:
        super().__init__(addresses, rng)
        self._avoid_until: dict[MachineAddress, float] = {}
        self._retries_writes = rng.random() < 0.5
        """Whether the client gives each write an idempotency key, and retries it until the outcome is known. Otherwise
        it gives up with Unknown.
        """
        self._idempotency_keys = (f"{rng.getrandbits(64):x}-{count}" for count in itertools.count())
        self._last_node = addresses[0]

    async def _choose_node(self) -> MachineAddress:
        """Returns a node that has not failed lately. If all have, waits for a moment and returns any of them."""
        now = asyncio.get_running_loop().time()
        available = [address for address in self.addresses if self._avoid_until.get(address, 0) <= now]
        if not available:
            await asyncio.sleep(self.rng.uniform(0, _RETRY_DELAY_S_MAX))
        return self.rng.choice(available or self.addresses)

    async def send_with_retries(
        self, attempt: Callable[[MachineAddress, str | None], Awaitable[Any]], *, is_write: bool, same_node: bool
    ) -> Any:
        """Calls `attempt` with a node and an idempotency key, and returns the reply. Retries only a write that has an
        idempotency key, and only after an attempt with an unknown outcome.
        """
        loop = asyncio.get_running_loop()
        deadline = loop.time() + REQUEST_TIMEOUT_S
        idempotency_key = next(self._idempotency_keys) if is_write and self._retries_writes else None
        unknown: Unknown | None = None
        while True:
            node = self._last_node = self._last_node if same_node else await self._choose_node()
            try:
                reply = await attempt(node, idempotency_key)
                if unknown is not None:
                    self._check_retried_batch(reply)
                return reply
            except VaultError as error:
                if isinstance(error, Unknown):
                    unknown = error
                elif error.code not in _TRANSIENT_CODES:
                    raise
                self._avoid_until[node] = loop.time() + _AVOID_NODE_S
                if unknown is None or idempotency_key is None:
                    raise
                if loop.time() > deadline:
                    raise unknown from error
            await asyncio.sleep(_RETRY_DELAY_S)

    def _check_retried_batch(self, reply: Any) -> None:
        """Checks the reply to a batch that was retried after an attempt of unknown outcome.

        If an operation in the batch was rejected only temporarily or has an unknown outcome, its error is raised,
        because the earlier attempt may have executed that operation.
        """
        for error in self.batch_errors(reply):
            if may_retry(error):
                raise error

    @abstractmethod
    def batch_errors(self, reply: Any) -> Sequence[VaultError]:
        """Returns the errors among the results of a batch."""


_TRANSIENT_CODES = {"unavailable", "busy", "insufficient_storage", "too_much_at_once", "not_leader"}
"""The codes of temporary errors. They mean that this attempt had no effect, but an earlier attempt of the same request
may have been executed.
"""
