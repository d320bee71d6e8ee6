"""Random commands and linearizable reads, sent through the gateways. Every answer is checked."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable
from functools import partial
from itertools import count, islice
from typing import TYPE_CHECKING, NamedTuple, TypeVar

from tests.interruption import interrupted
from tests.simulation.read_path.node import GatewayMember
from vaultdb.api.gateway import reads
from vaultdb.api.model import node as key_access
from vaultdb.api.model.levels import LATEST, LINEARIZABLE
from vaultdb.api.model.ranges import Range
from vaultdb.api.model.results import ReadValues
from vaultdb.api.model.scans import ScanSpec
from vaultdb.errors import Rejected
from vaultdb.kv import commands
from vaultdb.storage.db import cache as cache_writing
from vaultdb.wire import cache as cache_reading
from vaultdb.wire import lease

if TYPE_CHECKING:
    from tests.simulation.read_path.cluster import ReadPathCluster

T = TypeVar("T")

KEYS = [b"a", b"b", b"c", b"d", b"e"]
MIRRORS_KEY = b"vaultdb:none"
"""The mirrors of released clients use the revision of a read of this key, whether or not it exists."""
PART_KEYS_MAX = 2
"""`read_parts` reads this many keys at a time here."""
_TAPE = b"t/"
_LEASE_ID = 1
_INSTRUCTIONS_MAX = 150
"""The api is paused before one of this many instructions, which is about as many as a lookup executes."""


class Timing(NamedTuple):
    """The timing of one read. `index` is the read index of the node's lease when the read began, or None."""

    node: int
    index: int | None
    began_ns: int
    ended_ns: int


class Load:
    """Starts one operation at a time. The operations run concurrently."""

    def __init__(self, cluster: ReadPathCluster) -> None:
        self._cluster = cluster
        self._world, self._rng, self._states = cluster.world, cluster.world.rng, cluster.states
        self._values = (b"%d" % number for number in count(1_000))
        self._is_interrupted = False
        self.pending: set[asyncio.Task[None]] = set()
        """The reads in progress."""
        self.timings: list[Timing] = []
        self.counts = Counter[str]()

    # Writes.

    def write(self, member: GatewayMember) -> None:
        member.loop.call_soon(member.gateway.propose, self._commands(), lambda _outcomes: None)

    def _commands(self) -> list[commands.Command]:
        rng = self._rng
        keys, ttl_ms = rng.sample(KEYS, rng.randint(1, 3)), rng.choice((20, 60_000))
        pairs = [(key, next(self._values)) for key in keys]
        choices = [
            (8, [commands.put(pairs)]),
            (2, [commands.put(pairs[:1], ttl_ms=20)]),
            (2, [commands.lease_grant(_LEASE_ID, ttl_ms), commands.put(pairs, lease=_LEASE_ID)]),
            (2, [commands.lease_revoke(_LEASE_ID)]),
            (1, [commands.delete(keys[:1])]),
            (1, self._range_deletions(keys)),
            (1, [commands.increment(keys[0], 1)]),
            (1, [commands.put([(MIRRORS_KEY, b"1")])]),
            (1, [commands.append(_TAPE, b"1")]),
            (self._cluster.expire_weight, [commands.txn([], [commands.op_expire(keys[0], ttl_ms)])]),
            (4, [commands.txn([commands.compare_exists(keys[0], rng.random() < 0.5)], [self._op()], [self._op()])]),
        ]
        weights, proposals = zip(*choices, strict=True)
        return rng.choices(proposals, weights)[0]

    def _range_deletions(self, keys: list[bytes]) -> list[commands.Command]:
        """Delete the range that `keys` span. Deletions of an empty range may follow, and even take all slots."""
        others = (0, 1, lease.RANGES_MAX)[len(keys) - 1]
        first = commands.delete_range(min(keys), max(keys) + b"\0", limit=2)
        return [first, *[commands.delete_range(b"x", b"y")] * others]

    def _op(self) -> commands.Op:
        key = self._rng.choice(KEYS)
        return commands.op_put(key, next(self._values)) if self._rng.random() < 0.8 else commands.op_delete(key)

    # Reads through the gateway's whole path.

    def read(self, member: GatewayMember) -> None:
        kinds = (self._read_keys, self._read_latest, self._read_parts, self._read_revision, self._scan)
        (kind,) = self._rng.choices(kinds, (12, 1, 3, 1, 1))
        task = member.loop.create_task(kind(member, self._states.commit_index))
        self.pending.add(task)
        task.add_done_callback(self._on_done)

    def close(self) -> None:
        """Discard the reads that a failed run leaves behind."""
        for task in self.pending:
            task.get_coro().close()

    def _on_done(self, task: asyncio.Task[None]) -> None:
        self.pending.remove(task)
        if isinstance(task.exception(), Rejected):
            self.counts["reads_rejected"] += 1
        else:
            task.result()
            self.counts["reads_answered"] += 1

    async def _read_keys(self, member: GatewayMember, began_at: int) -> None:
        keys, index, began_ns = self._keys(), member.shown_index, self._world.now_ns
        self._check(member, began_at, keys, await key_access.read(member.gateway, keys, LINEARIZABLE))
        self.timings.append(Timing(member.id, index, began_ns, self._world.now_ns))

    async def _read_latest(self, member: GatewayMember, began_at: int) -> None:
        keys = self._keys()
        values = await key_access.read(member.gateway, keys, LATEST)
        self._check(member, began_at, keys, values)
        self._states.check_revision(f"a read of the latest state at n{member.id}", began_at, values.revision)

    async def _read_parts(self, member: GatewayMember, began_at: int) -> None:
        keys = self._rng.sample(KEYS, len(KEYS))
        parts = await key_access.read_parts(member.gateway, keys, LINEARIZABLE, 1_000)
        for first, values in zip(range(0, len(keys), PART_KEYS_MAX), parts, strict=True):
            self._check(member, began_at, keys[first : first + PART_KEYS_MAX], values)

    async def _read_revision(self, member: GatewayMember, began_at: int) -> None:
        revision = await member.gateway.revision()
        self._states.check_revision(f"a read of the revision at n{member.id}", began_at, revision)

    async def _scan(self, member: GatewayMember, began_at: int) -> None:
        page = await member.gateway.scans.page(ScanSpec(Range(b"a", b"f")), list)
        what = f"a scan at n{member.id}"
        self._states.check_answer(
            what, began_at, page.rows, lambda data: [[key, *data[key][:2]] for key in KEYS if key in data], page.state
        )
        self._states.check_revision(what, began_at, page.state.revision)

    def _keys(self) -> list[bytes]:
        """Return a few of KEYS, or the mirrors' key, or the key that the tape's last or next append creates."""
        rng = self._rng
        if rng.random() < 0.85:
            return rng.sample(KEYS, rng.choice((1, 1, 2, 3)))
        appended = sum(key.startswith(_TAPE) for key in self._states.at[-1].data)
        return [rng.choice((MIRRORS_KEY, commands.entry_key(_TAPE, appended + rng.randint(0, 1))))]

    def _check(self, member: GatewayMember, began_at: int, keys: list[bytes], values: ReadValues) -> None:
        what, found = f"a read of {keys} at n{member.id}", [value and tuple(value) for value in values.found]
        self._states.check_answer(what, began_at, found, lambda data: [data.get(key) for key in keys], values)
        if None in found or MIRRORS_KEY in keys:
            self._states.check_revision(what, began_at, values.revision)
        self.counts["reads_by_marks"] += values.applied_index < began_at

    # Reads of shared memory, interleaved with the other processes at the level of bytecode instructions.

    def read_during(self, member: GatewayMember, write: Callable[[], T]) -> T:
        """Run a `write` of the member's storage. Sometimes its api reads while the cache is being written."""
        if member is not self._cluster.holder or not self._may_interrupt(0.3):
            return write()
        instructions = count(self._rng.randrange(40))
        keys, began_at = self._rng.sample(KEYS, 2), self._states.commit_index

        def between() -> None:
            if next(instructions) % 40 == 0 and (values := member.gateway.read_cached(keys, LINEARIZABLE)) is not None:
                self.counts["reads_during_writes"] += 1
                self._check(member, began_at, keys, values)

        return interrupted(write, cache_writing, between)

    def read_with_pause(self, member: GatewayMember) -> None:
        """Sometimes read from the cache, and pause the api in the middle of it while everything else continues."""
        if not self._may_interrupt(0.03):
            return
        instructions = count(-self._rng.randrange(_INSTRUCTIONS_MAX))
        keys, began_at = self._rng.sample(KEYS, 2), self._states.commit_index

        def between() -> None:
            if next(instructions) == 0:
                self.counts["reads_paused"] += 1
                self._is_interrupted = True
                member.storage.store.read([*islice(self._values, self._rng.choice((0, 80)))])  # this evicts records
                self._world.run_until(self._world.now_ns + self._world.around_ms(self._rng.choice((1, 1, 20))))
                self._is_interrupted = False

        module = self._rng.choice((reads, lease, cache_reading, cache_reading))
        values = interrupted(partial(member.gateway.read_cached, keys, LINEARIZABLE), module, between)
        if values is not None:
            self._check(member, began_at, keys, values)

    def _may_interrupt(self, probability: float) -> bool:
        return self._cluster.is_disturbed and not self._is_interrupted and self._world.chance(probability)
