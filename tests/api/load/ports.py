"""Both client ports of one node, over the real state machine and without sockets."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable
from typing import Any, cast
from unittest import mock

from tests.api.auth.test_access import ROOT, AuthNode
from tests.api.conversation import MemoryConnection
from tests.api.resp.node import IDENTITY, turns
from tests.api.resp.test_dispatcher import Client
from vaultdb import limits
from vaultdb.api.gateway.counters import ApiCounters
from vaultdb.api.http.app import default_app
from vaultdb.api.http.fast_path import FastPathHandler
from vaultdb.api.load.node_load import NodeLoad
from vaultdb.api.model.node import Node
from vaultdb.api.model.token_requests import LimitsSpec, TokenSpec, parse
from vaultdb.api.resp.connection import RedisConnections
from vaultdb.api.resp.pubsub.broker import PubSubBroker
from vaultdb.config import ApiSettings
from vaultdb.runtime.clock import NS_PER_S, monotonic_ns

SLOW_MS = 3_600_000


class HttpClient(MemoryConnection):
    headers = ""

    async def ask(self, method: str, target: str, body: object = "") -> tuple[int, Any]:
        """Return the status and the JSON of the response, or (0, None) if there is none yet."""
        text = body if isinstance(body, str) else json.dumps(body)
        self.client.received = b""
        head = f"{method} {target} HTTP/1.1\r\nHost: x\r\n{self.headers}Content-Length: {len(text)}\r\n\r\n"
        self.send((head + text).encode())
        await turns()
        received = self.client.received
        return (self.client.statuses[0], json.loads(received.partition(b"\r\n\r\n")[2])) if received else (0, None)


class Ports(AuthNode):
    def __init__(self, *, has_tokens: bool) -> None:
        super().__init__()
        self.counters = ApiCounters(NodeLoad(SLOW_MS))
        self.counters.load.token_limits = self.authenticator.token_limits
        self.secrets = {"root": ROOT}
        self._now_ns = monotonic_ns()
        node, authenticator = cast(Node, self), self.authenticator if has_tokens else None
        self._http = FastPathHandler(node, default_app(), self.counters, authenticator).connections(ApiSettings())
        broker = PubSubBroker(cast(Any, None), cast(Any, None))
        self._redis = RedisConnections(node, broker, IDENTITY, 100, 1_000, authenticator, self.counters)

    async def load(self, may_read: Callable[[bytes], bool] = lambda _: True) -> dict[str, Any]:
        return self.counters.load.report(may_read)

    async def create(self, name: str, **fields: object) -> None:
        fields = fields or {"read": [""], "write": [""]}
        created = await self.root.create_token(TokenSpec.model_validate({"name": name, **fields}))
        self.secrets[name] = created["token"]

    async def limit(self, name: str, *, is_role: object = False, **values: object) -> dict[str, Any]:
        set_limits = self.root.limit_role if is_role else self.root.limit_token
        return dict((await set_limits(name, parse(LimitsSpec, json.dumps(values))))["limits"])

    def http(self, token: str = "", user_agent: str = "") -> HttpClient:
        client = HttpClient(self._http.handle, connections=self._http)
        client.headers = f"Authorization: Bearer {self.secrets[token]}\r\n" if token else ""
        client.headers += f"User-Agent: {user_agent}\r\n" if user_agent else ""
        return client

    async def redis(self, token: str = "") -> Client:
        client = Client(self, self._redis)
        if token:
            assert await client.ask(("AUTH", self.secrets[token])) == [b"OK"]
        return client

    def last_second(self) -> dict[str | None, dict[str, Any]]:
        """Advance by one second, and return the counts of the current window by token or client name."""
        self._now_ns += NS_PER_S
        self.counters.load.sweep(self._now_ns)
        rows = self.counters.load.clients.busiest(1)
        return {row["token"] or row["name"]: {name.removesuffix("_per_s"): row[name] for name in row} for row in rows}


def with_ports(scenario: Callable[[Ports], Awaitable[None]], *, has_tokens: bool = True, throttle_ms: int = 0) -> None:
    async def run() -> None:
        await scenario(Ports(has_tokens=has_tokens))

    with mock.patch.object(limits, "THROTTLE_MS", throttle_ms):
        asyncio.run(run())
