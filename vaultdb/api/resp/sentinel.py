"""The node as a Redis Sentinel, through which Redis clients find a working node. The commands are in
commands/sentinel.py.

Every node accepts every command, so a sentinel names its own node as the master while that node can read and write. It
thus needs no agreement with the others, and never changes its answer while the node works. Otherwise it probes the
other members, and names one that can read and write or, if there is none, one that can read.

From its first use, the sentinel also checks the cluster periodically, for the clients that do not ask again on their
own. It publishes +switch-master when any member stops working. If that member is its own node, it also disconnects the
clients: at most once per outage, and only if the sentinel has directed a client to it.
"""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
from collections.abc import Iterable
from typing import NamedTuple, Protocol

from vaultdb.api.model.callbacks import critical_task
from vaultdb.api.model.node import Node
from vaultdb.api.model.results import Fields
from vaultdb.api.resp.pubsub.broker import Subscriber
from vaultdb.api.resp.pubsub.sentinel_channels import SWITCH_MASTER
from vaultdb.api.status.member_probe import probe
from vaultdb.config import NodeAddress
from vaultdb.errors import Rejected, Unavailable
from vaultdb.net.tls import Trust
from vaultdb.runtime.logs import logger

CHECK_INTERVAL_S = 0.5
FAILED_CHECKS_MAX = 3
"""A node is reported as down after this many periodic checks in a row have failed. Together the checks take longer
than an election, so a change of leader alone does not mark the node as down.
"""
_QUERY_TIMEOUT_MS = 400
"""The time allowed for listing the members, and again for probing them."""
_WILDCARD_HOSTS = ("0.0.0.0", "::")


class Member(NamedTuple):
    """A member of the cluster, with the address of its Redis port."""

    name: str
    host: str
    port: int
    node: NodeAddress | None = None
    """All addresses of the member, unless it is this node."""

    @staticmethod
    def of(row: Fields) -> Member:
        node = NodeAddress(**{field.name: row[field.name] for field in dataclasses.fields(NodeAddress)})
        return Member(node.name, node.host, node.native_port, node)

    def address(self, local_host: str) -> tuple[str, int]:
        """Return the address for a client that has reached this machine at `local_host`."""
        return local_host if self.host in _WILDCARD_HOSTS else self.host, self.port


class SentinelSession(Protocol):
    """The part of a `RedisSession` that the sentinel uses."""

    subscriber: Subscriber
    local_host: str


class SentinelClients(Protocol):
    """The node's Redis connections. `RedisConnections` implements it."""

    is_stopping: bool

    def sessions(self) -> Iterable[SentinelSession]: ...

    def disconnect_clients(self) -> None: ...


class Sentinel:
    """Tracks whether this node and the other members work. It does nothing until a client uses it."""

    def __init__(self, node: Node, cluster: str, me: Member, clients: SentinelClients, trust: Trust | None) -> None:
        """`node` must not be restricted by a token. `cluster` is the name under which clients ask for the master."""
        self.cluster = cluster
        self.me = me
        self.others: dict[Member, bool] = {}
        """The other members, and whether this node is connected to each."""
        self.has_named_itself = False
        """Whether any client has ever been directed to this node."""
        self._node = node
        self._clients = clients
        self._trust = trust
        self._master: Member | None = None
        """The member that the latest check chose, or None if it found none that can read."""
        self._fault = ""
        """The reason why this node cannot read, or an empty string if it can."""
        self._full_disks: set[str] = set()
        self._probes: dict[Member, bool | None] = {}
        self._failed_probes: dict[Member, int] = {}
        self._working: set[Member] = set()
        """The members that clients could stay with, as of the latest periodic check that found a master."""
        self._failed_checks = self._guesses = 0
        self._has_clients = False
        """Whether any client was directed to this node since it was last down."""
        self._monitor: asyncio.Task[None] | None = None
        self._running_check: asyncio.Task[Member | None] | None = None

    def start(self) -> None:
        """Start the periodic checks. Idempotent."""
        if self._monitor is None:
            self._monitor = critical_task(self._check_periodically())

    def close(self) -> None:
        for task in (self._monitor, self._running_check):
            if task is not None:
                task.cancel()

    async def master(self, *, may_guess: bool = False) -> Member:
        """Return the member to which clients should connect, and update `others`. Raises Unavailable.

        Some clients never ask a second sentinel. With `may_guess`, a node that is cut off therefore names the members
        that it cannot reach, in turn, because the client may still reach them.
        """
        self.start()
        if (master := await self._check()) is not None:
            self._note(master)
            return master
        unreached = [one for one, is_ready in self._probes.items() if is_ready is None and not self.others.get(one)]
        if not (may_guess and unreached and self._failed_checks >= FAILED_CHECKS_MAX):
            raise Unavailable(f"{self._fault}; ask another sentinel")
        candidates = [one for one in unreached if one in self._working] or unreached
        self._guesses += 1
        return candidates[self._guesses % len(candidates)]

    async def _check_periodically(self) -> None:
        while True:
            master = await self._check()
            self._failed_checks = 0 if master == self.me else self._failed_checks + 1
            is_down = self._failed_checks >= FAILED_CHECKS_MAX
            if master is not None and (master == self.me or is_down):
                await self._announce_losses(master)
            if is_down and self._has_clients:
                self._has_clients = False
                why = self._fault or "the disk of this node is full"
                logger("api.redis").warning("disconnecting Redis clients, so that they fail over", why=why)
                self._clients.disconnect_clients()
            await asyncio.sleep(CHECK_INTERVAL_S)

    def _check(self) -> asyncio.Task[Member | None]:
        """Start choosing a master, unless that is in progress."""
        if self._running_check is None or self._running_check.done():
            self._running_check = asyncio.ensure_future(self._choose_master())
        return self._running_check

    async def _choose_master(self) -> Member | None:
        self._fault = await self._own_fault()
        with contextlib.suppress(Rejected, TimeoutError):  # The previous list is kept.
            await self._update_members()
        readable = [] if self._fault else [self.me]
        if self._fault or self.me.name in self._full_disks:
            await self._probe_others()
            readable += [one for one, is_ready in self._probes.items() if is_ready]
        self._master = min(
            readable, key=lambda one: (one.name in self._full_disks, one != self.me, one != self._master), default=None
        )
        return self._master

    async def _own_fault(self) -> str:
        if self._clients.is_stopping:
            return "this node is stopping"
        try:
            await self._node.ready()
        except Rejected as error:
            return str(error)
        return ""

    async def _update_members(self) -> None:
        async with asyncio.timeout(_QUERY_TIMEOUT_MS / 1000 if self._fault else None):
            rows = (await self._node.members(is_stale=True))["members"]
        self._full_disks = {row["name"] for row in rows if row["disk_full"]}
        self.others = {Member.of(row): row["connected"] for row in rows if row["name"] not in (None, self.me.name)}

    async def _probe_others(self) -> None:
        probes = {one: probe(one.node, _QUERY_TIMEOUT_MS, self._trust) for one in self.others if one.node}
        self._probes = dict(zip(probes, await asyncio.gather(*probes.values()), strict=True))

    async def _announce_losses(self, master: Member) -> None:
        """Publish a switch to `master` from each member that has stopped working since the previous call."""
        sessions = [one for one in self._clients.sessions() if one.subscriber.matches(SWITCH_MASTER)]
        if sessions:  # A member can be connected and yet not serve.
            await self._probe_others()
        self._failed_probes = {
            one: self._failed_probes.get(one, 0) + 1 for one, ready in self._probes.items() if sessions and not ready
        }
        working = {master} | {
            one
            for one, is_connected in self.others.items()
            if is_connected
            and self._failed_probes.get(one, 0) < FAILED_CHECKS_MAX
            and (one.name not in self._full_disks or master.name in self._full_disks)
        }
        lost, self._working = self._working - working, working
        for member in lost:
            for session in sessions:
                await self._publish_switch(session, member, master)

    async def _publish_switch(self, session: SentinelSession, lost: Member, master: Member) -> None:
        subscriber = session.subscriber
        if not await subscriber.is_authorized():
            subscriber.disconnect()
            return
        words = (self.cluster, *lost.address(session.local_host), *master.address(session.local_host))
        for matched in subscriber.matches(SWITCH_MASTER):
            subscriber.push([*matched.header, " ".join(map(str, words)).encode()])
        self._note(master)

    def _note(self, master: Member) -> None:
        """Record that a client has been directed to `master`."""
        if master == self.me:
            self._has_clients = self.has_named_itself = True
