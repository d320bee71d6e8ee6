"""Sends a client's requests to the nodes, over HTTP, the native port or the Python client.

A Way sends each request to any of the nodes, and avoids a node that did not answer for a while. A request ends as
documented: with an answer, with a VaultError that means that nothing happened, or with Unknown.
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

from bench.chaos.site import MemberAddress
from vaultdb.client import AsyncClient
from vaultdb.errors import Rejected, Unknown, VaultError

TRY_S = 3.0
CONNECT_S = 1.0
PATIENCE_S = 12.0
"""How long a client keeps trying one request."""
_REST_S = 1.0
"""How long a client avoids a node that did not answer."""
_PAUSE_S, _PAUSE_S_MAX = 0.05, 0.5


class Told(NamedTuple):
    """An answer in the form that `step` returns, with the revisions that it names."""

    answer: object
    revision: int | None = None
    """The revision of the state that was read, or that the write created."""
    versions: Mapping[str, int] = {}
    """Key → revision of its value."""
    name: str = ""
    """The name of the lease that was granted."""


class HttpReply(NamedTuple):
    headers: Mapping[str, str]
    body: bytes

    @property
    def json(self) -> Any:
        return json.loads(self.body)

    @property
    def revision(self) -> int:
        return int(self.headers["vaultdb-revision"])


class AskHttp(Protocol):
    def __call__(
        self, method: str, path: str, body: object = b"", headers: Mapping[str, str] = ..., *, follows: bool = False
    ) -> Awaitable[HttpReply]:
        """Sends a request and returns the reply. `body` is bytes, or an object to encode as JSON. `follows` sends the
        request to the same node as the previous one. Raises VaultError for any status other than 200 to 299.
        """
        ...


class AskNative(Protocol):
    def __call__(self, *words: str | int | bytes, follows: bool = False) -> Awaitable[Any]:
        """Sends a command and returns the reply. Raises VaultError if the reply is an error."""
        ...


class Request(Protocol):
    """A request that can be sent over HTTP, the native port and the Python client."""

    async def http(self, ask: AskHttp) -> Told: ...
    async def native(self, ask: AskNative) -> Told: ...
    async def program(self, client: AsyncClient[str]) -> Told: ...


def fault(document: Mapping[str, Any]) -> VaultError:
    """Returns the VaultError that a node's error document describes."""
    kind = Rejected if document.get("outcome") == "rejected" else Unknown
    error = kind(str(document.get("detail", document)))
    error.code = str(document.get("code"))
    return error


def text_of(value: bytes) -> str:
    """Returns the value as text, or in base64 if it is not UTF-8, as HTTP does."""
    try:
        return value.decode()
    except UnicodeDecodeError:
        return base64.b64encode(value).decode()


def text_or_none(value: bytes | None) -> str | None:
    return None if value is None else text_of(value)


class Way(ABC):
    """One client's access to the cluster, for one request at a time."""

    def __init__(self, addresses: Sequence[MemberAddress], generator: random.Random) -> None:
        self.addresses = addresses
        self.generator = generator

    @abstractmethod
    async def ask(self, request: Request) -> Told:
        """Returns the answer. Raises Unknown if the outcome is unknown, and another VaultError if nothing happened."""

    async def close(self) -> None:  # noqa: B027
        """Closes the connections."""


class Direct(Way):
    """Keeps one connection to each node, and chooses a node for each request."""

    def __init__(self, addresses: Sequence[MemberAddress], generator: random.Random) -> None:
        super().__init__(addresses, generator)
        self._resting: dict[MemberAddress, float] = {}
        self._is_careful = generator.random() < 0.5
        """A careful client names each write, and repeats it under that name until the outcome is known. Others give up
        with Unknown.
        """
        self._names = (f"{generator.getrandbits(64):x}-{count}" for count in itertools.count())
        self._last = addresses[0]

    async def _choose(self) -> MemberAddress:
        """Returns a node that has not failed lately. If all have, waits for a moment and returns any of them."""
        now = asyncio.get_running_loop().time()
        awake = [address for address in self.addresses if self._resting.get(address, 0) <= now]
        if not awake:
            await asyncio.sleep(self.generator.uniform(0, _PAUSE_S_MAX))
        return self.generator.choice(awake or self.addresses)

    async def carry(
        self, try_once: Callable[[MemberAddress, str | None], Awaitable[Any]], *, is_write: bool, follows: bool
    ) -> Any:
        """Returns the answer of the first node that gives one."""
        loop = asyncio.get_running_loop()
        ends = loop.time() + PATIENCE_S
        name = next(self._names) if is_write and self._is_careful else None
        doubt: Unknown | None = None
        while True:
            node = self._last = self._last if follows else await self._choose()
            try:
                reply = await try_once(node, name)
                if doubt is not None:
                    self._check(reply)
                return reply
            except VaultError as error:
                if isinstance(error, Unknown):
                    doubt = error
                elif error.code not in _PASSING:
                    raise
                self._resting[node] = loop.time() + _REST_S
                if doubt is None or name is None:
                    raise
                if loop.time() > ends:
                    raise doubt from error
            await asyncio.sleep(_PAUSE_S)

    def _check(self, reply: Any) -> None:
        """Raises the error of a part of a batch if it does not rule out that an earlier try carried out that part."""
        for error in self.errors_in(reply):
            if isinstance(error, Unknown) or error.code in _PASSING:
                raise error

    @abstractmethod
    def errors_in(self, reply: Any) -> Sequence[VaultError]:
        """Returns the errors among the results of a batch."""


_PASSING = {"unavailable", "busy", "insufficient_storage", "too_much_at_once", "not_leader"}
"""Codes of errors that refuse one try and say nothing about earlier ones."""
