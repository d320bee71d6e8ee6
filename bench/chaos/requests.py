"""The base classes of all requests, and the state from which a client creates them."""

from __future__ import annotations

import random
from abc import ABC, abstractmethod
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from bench.chaos.asking import AskHttp, AskNative, Told
from bench.checkers.history import Changes, Lease, State
from vaultdb.client import AsyncClient, Bounded
from vaultdb.runtime.clock import NS_PER_MS

REGISTERS = tuple(f"register/{number}" for number in range(5))
"""Every write to these keys has a unique value."""
COUNTERS = tuple(f"counter/{number}" for number in range(3))
TEMPORARY = tuple(f"temporary/{number}" for number in range(12))
"""Like REGISTERS, but with enough keys that leases can end before the next write to the same key."""
_BOUNDED_MS = 500


class Level(NamedTuple):
    """The consistency level of a read."""

    name: str = "linearizable"
    revision: int = 0
    """The lowest revision that a `session` read may see."""

    @property
    def age_ns_max(self) -> int | None:
        return {"linearizable": 0, "bounded": _BOUNDED_MS * NS_PER_MS}.get(self.name)

    @property
    def query(self) -> str:
        more = {"bounded": f"&max_staleness_ms={_BOUNDED_MS}", "session": f"&min_revision={self.revision}"}
        return f"consistency={self.name}{more.get(self.name, '')}"

    @property
    def word(self) -> str:
        return self.name + {"bounded": f":{_BOUNDED_MS}", "session": f":{self.revision}"}.get(self.name, "")

    @property
    def option(self) -> Any:
        return Bounded(_BOUNDED_MS) if self.name == "bounded" else self.name


class Hand:
    """The state from which a client creates its requests: a random generator, and what earlier answers told it."""

    def __init__(self, client: int, generator: random.Random) -> None:
        self.client = client
        self.generator = generator
        self.revision = 0
        """The highest revision in any answer so far."""
        self.seen: dict[str, tuple[str | None, int]] = {}
        """Key → its value and revision in the last answer that had them."""
        self.lease: Held | None = None
        self._count = 0

    def value(self) -> str:
        """Returns a value that no other write has."""
        self._count += 1
        return f"{self.client}.{self._count}"

    def level(self) -> Level:
        name = self.generator.choices(("linearizable", "session", "bounded", "stale"), (7, 1, 1, 1))[0]
        return Level(name, self.revision if name == "session" else 0)

    def register(self) -> str:
        return self.generator.choice(REGISTERS)

    def temporary(self) -> str:
        return self.generator.choice(TEMPORARY if self.generator.random() < 0.9 else REGISTERS)

    def counter(self) -> str:
        return self.generator.choice(COUNTERS)

    def ttl_ms(self) -> int:
        return self.generator.randint(500, 4_000)


@dataclass
class Held:
    """A lease that a client was granted, with every key that was ever bound to it."""

    lease: Lease
    keys: set[str]


class Request(ABC):
    """A request of a client. It is also a command for the checkers (`bench.checkers.history.Command`)."""

    is_read = False
    """Whether it never changes anything."""
    level = Level()
    """The consistency level, if it is a read."""

    @property
    @abstractmethod
    def keys(self) -> frozenset[str]: ...

    @abstractmethod
    def step(self, state: State) -> tuple[object, Changes]:
        """Returns the answer in this state, and the changes."""

    @abstractmethod
    async def http(self, ask: AskHttp) -> Told: ...

    @abstractmethod
    async def native(self, ask: AskNative) -> Told: ...

    @abstractmethod
    async def program(self, client: AsyncClient[str]) -> Told: ...

    @property
    def parts(self) -> Sequence[Request]:
        """Returns the parts that have outcomes of their own. If there are several, the answer is a list with a Told or
        a VaultError for each.
        """
        return (self,)

    def renews(self, _told: Told | None) -> Lease | None:
        """Returns the lease whose time starts again, if any. `told` is None if the outcome is unknown."""
        return None

    def learnt(self, hand: Hand, told: Told) -> None:  # noqa: B027
        """Stores what the client remembers of the answer."""


@dataclass(frozen=True)
class OfKey(Request):
    key: str

    @property
    def keys(self) -> frozenset[str]:
        return frozenset((self.key,))


class Joined(Request):
    """Independent requests that are sent together."""

    @property
    def keys(self) -> frozenset[str]:
        return frozenset().union(*(part.keys for part in self.parts))

    def step(self, _state: State) -> tuple[object, Changes]:
        raise TypeError("its parts are judged, each by itself")


REFUSALS = {"precondition_failed", "out_of_range"}
"""Codes of errors that count as answers: they tell something about the state, and `step` returns them too."""
