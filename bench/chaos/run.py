"""Runs a cluster, its clients and a nemesis for some time, then heals the cluster and collects the records."""

from __future__ import annotations

import asyncio
import itertools
import random
from collections.abc import Callable, Collection, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from typing import NamedTuple, TypeVar

from bench.chaos.clients import Clients, Order
from bench.chaos.controls import lose_change
from bench.chaos.nemesis import Event, Nemesis
from bench.chaos.operations import NEED_NEWEST_FORMATS
from bench.chaos.reads import Read
from bench.chaos.record import DONE, REFUSED, UNKNOWN, Record
from bench.chaos.requests import Hand
from bench.chaos.site import MemberAddress, Site
from bench.chaos.ways import VAULTDB, WAYS
from bench.chaos.writes import Put
from bench.checkers.history import Operation
from bench.checkers.watches import Story
from vaultdb.runtime.clock import NS_PER_S, monotonic_ns

T = TypeVar("T")
_RATE = 300.0
"""Operations that all clients together start per second, as far as the cluster keeps up."""
_CLIENTS = 8
"""Clients per way of access."""
_PROBE, _NEMESIS = 900, 901
"""Client numbers of the probe that runs after healing, and of the nemesis."""
_BALLAST = "nemesis/"
"""The prefix of the keys that the nemesis writes."""


class Store(NamedTuple):
    """A store, and the ways in which its clients reach it."""

    site: Callable[[int], Site]
    """Called with the seed."""
    ways: Sequence[str]


STORES = {"vaultdb": Store(lambda seed: Site(is_new=seed % 2 == 0), VAULTDB)}


@dataclass
class Run:
    """Everything that is known about a run."""

    seed: int
    begun_ns: int
    healing_ns: int = 0
    """No fault was injected after this time."""
    revision: int = 0
    """The final revision, the same on all members."""
    silent_revisions: int = 0
    """So many revisions at most have changed no key of a client."""
    records: list[Record] = field(default_factory=list)
    events: Sequence[Event] = ()
    wrong: list[str] = field(default_factory=list)
    """Problems that were found during the run."""
    unsupported: Collection[str] = ()
    """The kinds of requests that this cluster must refuse."""

    @property
    def operations(self) -> list[Operation]:
        asked = [one for record in self.records for one in record.operations]
        return sorted([*asked, *self._ballast()], key=lambda one: one.invoked_ns)

    def _ballast(self) -> list[Operation]:
        """Returns the writes with which the nemesis fills logs, as watchers saw them."""
        told = {
            Put(key, value)
            for story in self.stories()
            for frame in story.told
            for key, value in frame.changes.items()
            if key.startswith(_BALLAST) and value is not None
        }
        return [Operation(_NEMESIS, write, self.begun_ns) for write in told]

    def stories(self) -> list[Story]:
        """Returns what each watcher was told. The history in each story is still empty."""
        return [
            Story(f"watcher {number} over {record.way}", "", "", list(watchings), {})
            for record in self.records
            for number, watchings in enumerate(record.watchings)
        ]

    @property
    def faults_begun(self) -> int:
        """The number of faults that started. Only the event that starts a fault ends with a duration."""
        return sum(event.text.endswith(" s)") for event in self.events)

    def faults(self) -> str:
        """Returns the faults and repairs as text, one per line."""
        return "\n".join(f"{(event.at_ns - self.begun_ns) / NS_PER_S:6.1f} s  {event.text}" for event in self.events)

    def table(self) -> str:
        """Returns the number of operations by kind and way of access, as text."""
        kinds = sorted({kind for record in self.records for kind, _ in record.fates})
        rows = [["", *(record.way for record in self.records), REFUSED, UNKNOWN]]
        for kind in kinds:
            done = [record.fates[kind, DONE] for record in self.records]
            others = [sum(record.fates[kind, fate] for record in self.records) for fate in (REFUSED, UNKNOWN)]
            rows.append([kind, *(f"{count:,}" for count in (*done, *others))])
        return "\n".join(f"{kind:15}" + "".join(f"{cell:>10}" for cell in cells) for kind, *cells in rows)


def run(
    seconds: float,
    seed: int,
    faults: Collection[str] | None = None,
    *,
    store: str = "vaultdb",
    is_control: bool = False,
) -> Run:
    """Runs load and faults for this many seconds, then heals the cluster. `is_control` plants violations."""
    ways = STORES[store].ways
    with STORES[store].site(seed) as site, ExitStack() as owned:
        found = Run(seed, monotonic_ns(), unsupported=() if site.is_new else NEED_NEWEST_FORMATS)
        nemesis = Nemesis(site, seed, faults=faults)
        found.events = nemesis.events
        load = []
        with site.on_client_host():
            for number, way in enumerate(ways):
                addresses = list(site.addresses().values())
                order = Order(way, 100 * number, _CLIENTS, _RATE / len(ways), seed + number, addresses, is_control)
                load.append(Clients(order))
                owned.callback(load[-1].close)
        nemesis.run(seconds)
        found.healing_ns, found.silent_revisions = monotonic_ns(), site.rules_ordered
        _each(found, load, Clients.stop)
        try:
            nemesis.heal()
        except TimeoutError as error:
            found.wrong.append(f"not healed: {error}")
        _each(found, load, Clients.wait)
        with site.on_client_host():
            probe = asyncio.run(_probe(ways, list(site.addresses().values())))
        found.records.append(probe)
        found.wrong += [f"a healed member does not serve: {example}" for example in probe.examples.values()]
        try:
            state = site.digests()
        except TimeoutError as error:
            found.wrong.append(str(error))
        else:
            found.revision = state["revision"]
        found.records += _each(found, load, lambda clients: clients.record(found.revision))
        found.wrong += nemesis.complaints()
    if is_control:
        lose_change(next(record for record in found.records if record.way == "client"))
    return found


def _each(found: Run, load: list[Clients], ask: Callable[[Clients], T]) -> list[T]:
    """Returns the result of `ask` for each client process. A process that has failed is reported and not asked again;
    the others are still judged.
    """
    given = []
    for clients in list(load):
        try:
            given.append(ask(clients))
        except (EOFError, OSError) as error:
            load.remove(clients)
            found.wrong.append(f"the clients over {clients.way} have failed: {error!r}")
    return given


async def _probe(ways: Sequence[str], addresses: Sequence[MemberAddress]) -> Record:
    """Writes and reads once through each member, over each way of access."""
    record, generator = Record("probe"), random.Random(0)
    hand = Hand(_PROBE, generator)
    for name, address in itertools.product(ways, addresses):
        way = WAYS[name]([address], generator)
        await record.ask(way, Put(hand.register(), hand.value()), hand)
        await record.ask(way, Read(hand.register()), hand)
        await way.close()
    return record
