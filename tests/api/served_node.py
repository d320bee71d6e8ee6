"""An in-memory node with tokens and both client ports, which need no sockets."""

from __future__ import annotations

import asyncio
import json
import mmap
from collections.abc import Awaitable, Callable, Sequence
from functools import cached_property
from typing import Any
from unittest import mock
from wsgiref.types import WSGIApplication

from tests.api.conversation import HttpClient, Reply, encode_request
from tests.api.node import LoopNode
from tests.api.resp.client import Client, connections_of
from vaultdb import limits
from vaultdb.api.auth import authenticator as authenticator_module
from vaultdb.api.auth import token_admin, token_table
from vaultdb.api.auth.authenticator import Authenticator
from vaultdb.api.auth.rights import ALL_RIGHTS
from vaultdb.api.gateway.readiness import NotReady
from vaultdb.api.http.app import default_app
from vaultdb.api.http.fast_path import FastPathHandler
from vaultdb.api.http.handler import HttpHandler
from vaultdb.api.http.server.connections import HttpConnections
from vaultdb.api.model.idempotency import IdempotencyKeys
from vaultdb.api.model.levels import ConsistencyLevel
from vaultdb.api.model.results import OnOutcomes, OnValues, Recheck, WriteOutcome
from vaultdb.api.model.token_requests import LimitsSpec, TokenSpec, parse
from vaultdb.api.resp.connection import RedisConnections
from vaultdb.config import ApiSettings, SecuritySettings
from vaultdb.kv.commands import Command
from vaultdb.net import tokens
from vaultdb.runtime.clock import NS_PER_S, monotonic_ns
from vaultdb.wire.applied_table import AppliedTable

ROOT = "vault_root"


class ServedNode(LoopNode):
    """A node with a real authenticator, which the ports use if `has_tokens` is set. `applied` is the table in which
    storage would record token changes. The authenticator reads it if `has_marks` is set.
    """

    def __init__(
        self,
        app: WSGIApplication | None = None,
        kind: type[HttpHandler] = FastPathHandler,
        *,
        has_tokens: bool = True,
        has_marks: bool = True,
    ) -> None:
        super().__init__()
        self.silent_ns = 0
        """The time since the node last heard from a leader. It does not grow, however slowly the test runs."""
        self.awaited_cluster_id: str | None = None
        self.applied = AppliedTable(mmap.mmap(-1, 1 << 16))
        settings = SecuritySettings(tokens=True, root_token_sha256=tokens.digest_of(ROOT))
        self.authenticator = Authenticator(self, self, settings, self.applied if has_marks else None)
        self.root = token_admin.TokenManager(self, token_table.AccessToken("root", "", ALL_RIGHTS, 0, 0))
        self.counters.load.token_limits = self.authenticator.token_limits
        self.secrets = {"root": ROOT}
        self._app, self._kind = app, kind
        self._guard = self.authenticator if has_tokens else None
        self._idle: list[HttpClient] = []
        self._now_ns = monotonic_ns()

    @cached_property
    def http_port(self) -> HttpConnections:
        return self._kind(self, self._app or default_app(), self.counters, self._guard).connections(ApiSettings())

    @cached_property
    def redis_port(self) -> RedisConnections:
        return connections_of(self, 100, authenticator=self._guard, counters=self.counters)

    @property
    def confirmed_ns(self) -> int:
        return authenticator_module.monotonic_ns() - self.silent_ns  # Some tests replace that clock.

    @property
    def reads(self) -> int:
        return self.backends.reads

    def execute_read(self, keys: Sequence[bytes], level: ConsistencyLevel, callback: OnValues) -> None:
        assert level.min_revision <= self.backends.revision
        super().execute_read(keys, level, callback)

    def propose(
        self,
        commands: Sequence[Command],
        callback: OnOutcomes,
        idempotency_keys: IdempotencyKeys = None,
        *,
        queued: bool = False,
        by: str = "",
        recheck: Recheck | None = None,
    ) -> None:
        def marked(outcomes: list[WriteOutcome]) -> None:
            self.applied.record_tokens_change(self.backends.applied_index)
            callback(outcomes)

        super().propose(commands, marked, idempotency_keys, queued=queued, by=by, recheck=recheck)

    def probe(self) -> asyncio.Future[Any]:
        """Return a probe that is already finished, and that does not confirm a leader. See `Readiness.probe`."""
        done: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
        done.set_result(None)
        return done

    def not_ready(self) -> NotReady:
        return NotReady("the disk of this node takes 1200 ms per sync", 61_000)

    async def make(self, name: str = "desk") -> str:
        return str((await self.root.create_token(TokenSpec(name=name, read=["a/"])))["token"])

    async def enter(self, token: str, path: bytes = b"/key/a") -> str:
        return (
            await self.authenticator.refresh_and_authenticate(
                {b"authorization": f"Bearer {token}".encode()}, "1.2.3.4", path
            )
        ).name

    async def status(self) -> dict[str, Any]:
        return {"consensus": {"awaited_cluster_id": self.awaited_cluster_id}}

    async def create(self, name: str, **fields: object) -> None:
        fields = fields or {"read": [""], "write": [""]}
        created = await self.root.create_token(TokenSpec.model_validate({"name": name, **fields}))
        self.secrets[name] = created["token"]

    async def limit(self, name: str, *, is_role: object = False, **values: object) -> dict[str, Any]:
        set_limits = self.root.limit_role if is_role else self.root.limit_token
        return dict((await set_limits(name, parse(LimitsSpec, json.dumps(values))))["limits"])

    def http(self, token: str = "", user_agent: str = "") -> HttpClient:
        """Connect with the token of this name."""
        headers = _bearer(token and self.secrets[token]) | ({"User-Agent": user_agent} if user_agent else {})
        return HttpClient(self.http_port, headers)

    async def redis(self, token: str = "", kind: type[Client] = Client) -> Client:
        client = kind(self, self.redis_port)
        if token:
            assert await client.ask(("AUTH", self.secrets[token])) == [b"OK"]
        return client

    async def exchange(self, *parts: bytes) -> Reply:
        """Send the parts of one HTTP request separately, and return the reply. An idle connection is reused."""
        http = self._idle.pop() if self._idle else self.http()
        reply = await http.exchange(*parts)
        if http.client.is_closed or reply.headers.get("connection") == "close":
            http.connection.connection_lost(None)
        else:
            self._idle.append(http)
        return reply

    async def ask(self, line: str, secret: str = "", body: bytes = b"", **headers: str) -> Reply:
        fields = {name.replace("_", "-"): value for name, value in headers.items()}
        return await self.exchange(encode_request(line, fields | _bearer(secret), body))

    def last_second(self) -> dict[str | None, dict[str, Any]]:
        """Advance by one second, and return the counts of the current window by token or client name."""
        self._now_ns += NS_PER_S
        self.counters.load.sweep(self._now_ns)
        rows = self.counters.load.clients.busiest(1)
        return {row["token"] or row["name"]: {name.removesuffix("_per_s"): row[name] for name in row} for row in rows}


def _bearer(secret: str) -> dict[str, str]:
    return {"Authorization": f"Bearer {secret}"} if secret else {}


def with_ports(scenario: Callable[[ServedNode], Awaitable[None]], *, throttle_ms: int = 0, **options: bool) -> None:
    async def run() -> None:
        await scenario(ServedNode(**options))

    with mock.patch.object(limits, "THROTTLE_MS", throttle_ms):
        asyncio.run(run())
