"""Checks that retried increments and orders are executed exactly once, while replies are lost and leaders are killed.

    python -m bench exactly-once [--increments 20000] [--orders 500] [--drop 0.1] [--seed S] [--nodes 5]
    python -m bench exactly-once --control

Every node is reached through a proxy that drops a share of the replies after the node has executed the request. Clients
retry on another node, with the same Idempotency-Key or the same sequence number in a session, until they get a reply.
The leader is killed (-9) after every thousand increments. Each increment adds one to the same counter and returns the
new value, so in the end these values must be 1, 2, 3, … without gaps or duplicates. Two gateways work on every order,
NEW → SENT → FILLED, with transactions that compare the state and count the execution. Each order must be executed once,
by the one gateway whose transaction succeeded. The exit status is 0 only then.

--control omits the idempotency keys. Retried increments then count more than once, and exit status 0 means that this
was detected.
"""

from __future__ import annotations

import asyncio
import json
import random
import threading
from collections.abc import Iterator
from typing import Any

from bench.harness import results
from bench.harness.cluster import QUICK_RESTARTS, LocalCluster
from bench.harness.lossy_proxy import LossyProxy
from bench.harness.results import CampaignResult
from bench.load.retrying_client import HeaderList, RetryingClient
from bench.load.steady import running
from vaultdb.client.http import Response
from vaultdb.errors import VaultError

COUNTER = "counter"
_CLIENTS = 8
_SESSIONS = 4
_SESSION_WORKERS = 4
_GATEWAYS = 2
_ORDERS_AT_ONCE = 4
_SESSION_TTL_MS = 600_000
_INCREMENTS_BETWEEN_KILLS = 1_000
_POLL_S = 0.02


class TradingLoad:
    """Increments a counter, and moves trade orders from NEW to FILLED with transactions. So that a retry is not
    executed twice, an increment has an idempotency key or a sequence number within a client session.
    """

    def __init__(
        self, cluster: LocalCluster, rng: random.Random, *, increments: int, orders: int, drop: float, keyed: bool
    ) -> None:
        """`increments` and `orders` are the amounts of work, and `drop` is the share of replies that are lost. If
        `keyed` is false, increments have no idempotency key or session, so a retry may count twice.
        """
        self._proxies = [
            LossyProxy(cluster.base_port + node, drop, random.Random(rng.random())) for node in range(cluster.nodes)
        ]
        self._keyed = keyed
        self._increments = increments
        self._orders = orders
        self._next = 0
        self._clients: list[RetryingClient] = []
        self.values: list[int] = []
        """The counter value that each increment returned."""
        self.executed: dict[str, list[int]] = {}
        """Maps each order to the gateways (competing clients) whose transaction executed it. There should be exactly
        one.
        """
        self.replayed = 0
        self.violations: list[str] = []
        self.is_done = threading.Event()

    async def run(self, _until: asyncio.Event) -> None:
        """Run until all increments and orders are done. The event is ignored, because the amount of work is fixed."""
        for proxy in self._proxies:
            await proxy.start()
        try:
            work = [self._increment_by_keys(number) for number in range(_CLIENTS)]
            if self._keyed:
                work += [self._increment_in_session(number) for number in range(_SESSIONS)]
            queues = [list(range(self._orders)) for _ in range(_GATEWAYS)]
            work += [
                self._trade(gateway, queue) for gateway, queue in enumerate(queues) for _ in range(_ORDERS_AT_ONCE)
            ]
            await asyncio.gather(*work)
        except VaultError as error:
            self.violations.append(f"given up: {error}")
        finally:
            for client in self._clients:
                client.close()
            for proxy in self._proxies:
                await proxy.close()
            self.is_done.set()

    @property
    def dropped(self) -> int:
        return sum(proxy.dropped for proxy in self._proxies)

    @property
    def retried(self) -> int:
        return sum(client.retried for client in self._clients)

    def _client(self, first: int) -> RetryingClient:
        client = RetryingClient([proxy.port for proxy in self._proxies], first)
        self._clients.append(client)
        return client

    async def _post(
        self, client: RetryingClient, path: str, document: Any, headers: HeaderList
    ) -> dict[str, Any] | None:
        response: Response = await client.request("POST", path, json.dumps(document).encode(), headers)
        self.replayed += response.headers.get("idempotent-replayed") == "true"
        if response.status not in (200, 201):
            self.violations.append(f"{path} {headers}: {response.status} {response.body.decode(errors='replace')}")
            return None
        found: dict[str, Any] = json.loads(response.body)
        return found

    # Increments.

    async def _increment(self, client: RetryingClient, headers: HeaderList) -> None:
        answer = await self._post(client, f"/key/{COUNTER}/increment", {"by": 1}, headers)
        if answer is not None:
            self.values.append(int(answer["value"]))

    def _next_increment(self) -> int | None:
        """Claim the next increment and return its number, or return None if all have been claimed."""
        self._next += 1
        return self._next if self._next <= self._increments else None

    async def _increment_by_keys(self, number: int) -> None:
        client = self._client(number)
        while (taken := self._next_increment()) is not None:
            await self._increment(client, (("Idempotency-Key", f"increment-{taken}"),) if self._keyed else ())

    async def _increment_in_session(self, number: int) -> None:
        opened = await self._post(
            self._client(number), "/session", {"ttl_ms": _SESSION_TTL_MS}, (("Idempotency-Key", f"session-{number}"),)
        )
        if opened is None:
            return
        open_sequences: set[int] = set()
        last = 0

        async def worker(client: RetryingClient) -> None:
            nonlocal last
            while self._next_increment() is not None:
                last += 1
                sequence = last
                open_sequences.add(sequence)
                name = f"{opened['session']}; seq={sequence}; lowest={min(open_sequences)}"
                await self._increment(client, (("Vaultdb-Session", name),))
                open_sequences.discard(sequence)

        await asyncio.gather(*(worker(self._client(number + turn)) for turn in range(_SESSION_WORKERS)))

    # Orders.

    async def _trade(self, gateway: int, queue: list[int]) -> None:
        client = self._client(gateway)
        while queue:
            order = f"order-{queue.pop(0)}"
            await self._transition(client, gateway, order, None, "NEW")
            if await self._transition(client, gateway, order, "NEW", "SENT"):
                self.executed.setdefault(order, []).append(gateway)
            await self._transition(client, gateway, order, "SENT", "FILLED")

    async def _transition(
        self, client: RetryingClient, gateway: int, order: str, before: str | None, after: str
    ) -> bool:
        """Move an order from the state `before` to `after` in a transaction. Return False if the order was not in
        `before`, as when a competing client was faster.
        """
        compare = {"key": order, "exists": False} if before is None else {"key": order, "value": before}
        then: list[dict[str, Any]] = [{"put": order, "value": after}]
        if after == "SENT":
            then.append({"increment": f"executions-{order}", "by": 1})
        headers = (("Idempotency-Key", f"{order}-{gateway}-{after}"),)
        answer = await self._post(client, "/txn", {"compare": [compare], "then": then}, headers)
        return answer is not None and answer["succeeded"] is True

    # Verification.

    def check(self, cluster: LocalCluster) -> list[str]:
        """Return a message for each increment or order that was not executed exactly once."""
        found = list(self.violations)
        counter = int(cluster.get(0, COUNTER) or 0)
        if counter != self._increments:
            found.append(f"the counter is {counter} after {self._increments} increments")
        if sorted(self.values) != list(range(1, self._increments + 1)):
            doubles = len(self.values) - len(set(self.values))
            found.append(f"the increments returned {len(set(self.values))} different values; {doubles} of them twice")
        for number in range(self._orders):
            order = f"order-{number}"
            state, executions = cluster.get(0, order), cluster.get(0, f"executions-{order}")
            confirmed = len(self.executed.get(order, []))
            if (state, executions, confirmed) != ("FILLED", "1", 1):
                found.append(f"{order} is {state}, executed {executions} times; {confirmed} gateways got a success")
        return found


def kill_turns(trading: TradingLoad) -> Iterator[str | None]:
    """Yield the turns of `kill_leaders` until the load is done: the whole node, then its consensus process, and so on.

    Each kill comes after a fixed number of increments, so the machine's speed does not matter.
    """
    kills = 0
    while not trading.is_done.wait(_POLL_S):
        if len(trading.values) >= (kills + 1) * _INCREMENTS_BETWEEN_KILLS:
            yield "consensus" if kills % 2 else None
            kills += 1


def campaign(increments: int, orders: int, drop: float, seed: int, nodes: int) -> CampaignResult:
    with LocalCluster(nodes, settings=QUICK_RESTARTS) as cluster:
        trading = TradingLoad(cluster, random.Random(seed), increments=increments, orders=orders, drop=drop, keyed=True)
        with running(trading):
            kills = cluster.kill_leaders(kill_turns(trading))
        violations = [*trading.check(cluster), *cluster.differing_states()]
        counter = int(cluster.get(0, COUNTER) or 0)
    figures = {
        "increments": increments,
        "increments_counted": counter,
        "orders": orders,
        "leaders_killed": kills,
        "replies_dropped": trading.dropped,
        "tries_unknown": trading.retried,
        "answers_replayed": trading.replayed,
    }
    if not kills or not trading.replayed:
        violations.append("nothing was killed, or no retry was answered from what was kept: the run is void")
    return CampaignResult(figures, violations, seed)


def control(increments: int, drop: float, seed: int) -> CampaignResult:
    with LocalCluster(3, settings=QUICK_RESTARTS) as cluster:
        trading = TradingLoad(cluster, random.Random(seed), increments=increments, orders=0, drop=drop, keyed=False)
        with running(trading):
            trading.is_done.wait()
        counter = int(cluster.get(0, COUNTER) or 0)
        is_seen = any("the counter is" in message for message in trading.check(cluster))
    unseen = [] if is_seen and counter > increments else ["retries without keys were not seen to count twice"]
    figures = {
        "increments": increments,
        "increments_counted": counter,
        "bugs_planted": 1,
        "bugs_found": 1 - len(unseen),
    }
    return CampaignResult(figures, unseen, seed)


def main() -> int:
    parser = results.parser(__doc__)
    parser.add_argument("--increments", type=int, default=20_000)
    parser.add_argument("--orders", type=int, default=500)
    parser.add_argument("--drop", type=float, default=0.1, help="share of the replies")
    parser.add_argument("--nodes", type=int, default=5)
    parser.add_argument("--control", action="store_true", help="retry without keys, and see that it overcounts")
    arguments = results.parse(parser)
    if arguments.control:
        found = control(min(arguments.increments, 1_000), arguments.drop, arguments.seed)
    else:
        found = campaign(arguments.increments, arguments.orders, arguments.drop, arguments.seed, arguments.nodes)
    return results.report(found, arguments.json)
