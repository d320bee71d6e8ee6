"""The node as a Redis Sentinel, through which Redis clients find a working node. The commands are in
commands/sentinel.py.

Every node accepts every command, so a sentinel names its own node as the master. It thus needs no agreement with the
others, never names a node that the client cannot reach, and never changes its answer while the node works. If the node
is not ready, the sentinel says so, which makes clients ask the next one.

From its first use, the sentinel also checks the cluster periodically, for the clients that do not ask again on their
own. If its node stays unready, it disconnects them. If another node is lost, it publishes +switch-master from that node
to its own.

The node disconnects its clients at most once per outage, and only if the sentinel has directed a client to it.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Iterable
from typing import NamedTuple, Protocol

from vaultdb.api.model.admin import MEMBERS_HERE, AdminRequest
from vaultdb.api.model.callbacks import critical_task
from vaultdb.api.model.node import Node
from vaultdb.api.resp.pubsub.broker import Subscriber
from vaultdb.api.resp.pubsub.sentinel_channels import SWITCH_MASTER
from vaultdb.errors import Rejected, Unavailable
from vaultdb.runtime.logs import logger

CHECK_INTERVAL_S = 0.5
FAILED_CHECKS_MAX = 3
"""The node is reported as down after this many periodic checks in a row have failed. Together the checks take longer
than an election, so a change of leader alone does not mark the node as down.
"""
_WILDCARD_HOSTS = ("0.0.0.0", "::")


class Member(NamedTuple):
    """A member of the cluster, with the address of its Redis port."""

    name: str
    host: str
    port: int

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

    def __init__(self, node: Node, cluster: str, me: Member, clients: SentinelClients) -> None:
        """`node` must not be restricted by a token. `cluster` is the name under which clients ask for the master."""
        self.cluster = cluster
        self.me = me
        self.others: dict[Member, bool] = {}
        """The other members, and whether this node was connected to each at the latest successful check."""
        self._node = node
        self._clients = clients
        self._failed_checks = 0
        self._has_clients = False
        """Whether any client was directed to this node since it was last down."""
        self._monitor: asyncio.Task[None] | None = None
        self._running_check: asyncio.Task[str | None] | None = None

    def start(self) -> None:
        """Start the periodic checks. Idempotent."""
        if self._monitor is None:
            self._monitor = critical_task(self._check_periodically())

    def close(self) -> None:
        for task in (self._monitor, self._running_check):
            if task is not None:
                task.cancel()

    async def confirm(self) -> None:
        """Check that clients may be directed to this node, and update `others`. Raises Unavailable."""
        self.start()
        if (fault := await self._check()) is not None:
            raise Unavailable(f"{fault}; ask another sentinel")
        self._has_clients = True

    async def _check_periodically(self) -> None:
        while True:
            if (fault := await self._check()) is not None:
                self._failed_checks += 1
            if self._failed_checks >= FAILED_CHECKS_MAX:
                self.others = {}  # It was this node that was lost, so nothing is announced about the others.
                if self._has_clients:
                    self._has_clients = False
                    logger("api.redis").warning("disconnecting Redis clients, so that they fail over", why=fault)
                    self._clients.disconnect_clients()
            await asyncio.sleep(CHECK_INTERVAL_S)

    def _check(self) -> asyncio.Task[str | None]:
        """Start a check unless one is running. Its result is the reason why the node is not ready, or None."""
        if self._running_check is None or self._running_check.done():
            self._running_check = asyncio.ensure_future(self._run_check())
        return self._running_check

    async def _run_check(self) -> str | None:
        if self._clients.is_stopping:
            return "this node is stopping"
        try:
            await self._node.ready()
        except Rejected as error:
            return str(error)
        self._failed_checks = 0
        with contextlib.suppress(Rejected):  # If there are too many admin requests, the previous list is kept.
            await self._update_members()
        return None

    async def _update_members(self) -> None:
        """Fetch the members, and announce those that have been disconnected or removed. Raises Rejected."""
        rows = (await self._node.admin(AdminRequest(MEMBERS_HERE, None)))["members"]
        before = self.others
        self.others = {
            Member(row["name"], row["host"], row["native_port"]): row["connected"]
            for row in rows
            if row["name"] not in (None, self.me.name)
        }
        for member, was_connected in before.items():
            if was_connected and not self.others.get(member):
                await self._publish_switch(member)

    async def _publish_switch(self, lost: Member) -> None:
        for session in list(self._clients.sessions()):
            subscriber = session.subscriber
            if not subscriber.matches(SWITCH_MASTER):
                continue
            if not await subscriber.is_authorized():
                subscriber.disconnect()
                continue
            words = (self.cluster, *lost.address(session.local_host), *self.me.address(session.local_host))
            for matched in subscriber.matches(SWITCH_MASTER):
                subscriber.push([*matched.header, " ".join(map(str, words)).encode()])
            self._has_clients = True
