"""Checks every outcome that the Python client reports on a secure cluster, while tokens rotate and callers cancel.

    python -m bench secure-clients [--seconds 60] [--seed S]

Threads and tasks write over TLS, directly and through proxies that drop replies. Their token is replaced about twice a
second, and is sometimes revoked before its successor is in the file. Another client holds a key that many writes need,
so that they and their retries are waiting in a node when the token is revoked. Nodes are paused, and leaders killed.

A write that succeeded must appear once. After Undecided or a cancellation, it may appear once, and after any other
error it must never appear. No call may raise Unauthorized while a valid token is in the file.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import json
import logging
import random
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from bench.chaos.transports.client import _ThreadedClient
from bench.checkers.outcomes import ReportedWrite, check_outcomes
from bench.harness import results
from bench.harness.cluster import QUICK_RESTARTS, TIMEOUT_MS, LocalCluster
from bench.harness.lossy_proxy import LossyProxy
from vaultdb.client import JSON, AsyncClient, Client, Key
from vaultdb.errors import Unavailable, Undecided, Unknown, VaultError
from vaultdb.net import tokens
from vaultdb.runtime.clock import NS_PER_MS, deadline_after_ms, monotonic_ns, ms_until

_NODES, _CALLERS = 3, 4
_DROPPED_SHARE, _CANCELLED_SHARE, _GAP_SHARE = 0.25, 0.3, 0.2
_TIMEOUT_S = 5.0
_HELD = "held"
_REQUIRED = ("done", "cancelled", "tokens_replaced", "replies_dropped", "nodes_paused", "leaders_killed")
"""A run continues until each of these has happened."""


class _Run:
    def __init__(self, cluster: LocalCluster, seed: int) -> None:
        self._cluster, self._rng = cluster, random.Random(seed)
        self._file = cluster.directory / "program.token"
        self._numbers = itertools.count()
        self._token_name = ""
        self._is_over = False
        self._writes: list[ReportedWrite] = []
        self._without_token: list[tuple[int, int]] = []
        self._counts = Counter[str]()

    async def run(self, seconds: float) -> results.CampaignResult:
        cluster = self._cluster
        ports = [cluster.ports(node)["http"] for node in range(_NODES)]
        proxies = [LossyProxy(port, _DROPPED_SHARE, self._rng, spared=1) for port in ports]
        await asyncio.gather(*(proxy.start() for proxy in proxies))
        await self._replace_token()
        await self._post("/key", {_HELD: "0"})
        await asyncio.to_thread(cluster.digests)  # Now every node knows the token.
        options: dict[str, Any] = {"cacert": cluster.cacert, "token_file": self._file, "timeout_s": _TIMEOUT_S}
        routes = [[f"127.0.0.1:{port}" for port in some] for some in (ports, [proxy.port for proxy in proxies])]
        clients: list[Any] = [AsyncClient(nodes, **options) for nodes in routes]
        clients += [_ThreadedClient(Client(nodes, **options)) for nodes in routes]
        end_ns = deadline_after_ms(1000 * seconds)
        async with asyncio.TaskGroup() as tasks:
            for client in clients * _CALLERS:
                tasks.create_task(self._repeat(0.1, self._write, client))
            for pause_s, action in ((1.0, self._replace_token), (2.0, self._hold), (5.0, self._disturb)):
                tasks.create_task(self._repeat(pause_s, action))
            while ms_until(end_ns) > 0 or (self._missing() and ms_until(end_ns + TIMEOUT_MS * NS_PER_MS) > 0):
                await asyncio.sleep(0.1)
                self._counts["replies_dropped"] = sum(proxy.dropped for proxy in proxies)
            self._is_over = True
        await asyncio.gather(*(client.close() for client in clients))
        await asyncio.gather(*(proxy.close() for proxy in proxies))
        problems = [f"void: the run had no {name}" for name in self._missing()]
        problems += await asyncio.to_thread(cluster.differing_states)
        options = {"cacert": cluster.cacert, "token": cluster.token, "timeout_s": TIMEOUT_MS / 1000}
        async with AsyncClient(routes[0], codec=JSON, **options) as root:
            await root.increment(_HELD)  # This follows the writes that still wait for a hold.
            counts = (await root.snapshot()).values
        return results.CampaignResult(
            self._counts, problems + check_outcomes(self._writes, counts, self._without_token)
        )

    def _missing(self) -> list[str]:
        return [name for name in _REQUIRED if not self._counts[name]]

    async def _repeat(self, pause_s_max: float, action: Any, *arguments: Any) -> None:
        while not self._is_over:
            await action(*arguments)
            await asyncio.sleep(self._rng.uniform(0, pause_s_max))

    async def _write(self, client: Any) -> None:
        """Makes one call of a random kind, and records the outcome of each of its writes."""
        kind, invoked_ns = self._rng.choice(("increment", "txn", "batch")), monotonic_ns()
        keys = [f"write/{next(self._numbers)}" for _ in range(2 if kind == "batch" else 1)]
        is_cancelled = isinstance(client, AsyncClient) and self._rng.random() < _CANCELLED_SHARE
        pending: list[Any] = []
        error: BaseException | None = None
        try:
            async with asyncio.timeout(10 ** self._rng.uniform(-3, 0) if is_cancelled else None):
                if kind == "increment":
                    await client.increment(keys[0])
                elif kind == "txn":
                    await client.txn(then=[Key(keys[0]).increment(), Key(_HELD).increment()])
                else:
                    async with client.batch() as batch:
                        pending = [batch.increment(key) for key in (*keys, _HELD)]
        except (VaultError, TimeoutError) as raised:
            error = raised
        for position, key in enumerate(keys):
            own = pending[position].error if pending and isinstance(error, VaultError) else error
            self._writes.append(ReportedWrite(key, own, invoked_ns, monotonic_ns()))
            name = (
                "undecided" if isinstance(own, Undecided) else "refused" if isinstance(own, VaultError) else "cancelled"
            )
            self._counts["done" if own is None else name] += 1

    async def _replace_token(self) -> None:
        name, previous = f"program-{next(self._numbers)}", self._token_name
        while not (
            token := (await self._post("/auth/tokens", {"name": name, "read": [""], "write": [""]})).get("token")
        ):
            name = f"program-{next(self._numbers)}"
        started_ns, has_gap = monotonic_ns(), bool(previous) and self._rng.random() < _GAP_SHARE
        if has_gap:
            await self._post(f"/auth/tokens/{previous}", None, "DELETE")
            await asyncio.sleep(self._rng.uniform(0, 0.2))
        with tokens.new_file(temporary := self._file.with_suffix(".new")) as file:
            file.write(token)
        temporary.rename(self._file)
        if has_gap:
            self._without_token.append((started_ns, monotonic_ns()))
        elif previous:
            await self._post(f"/auth/tokens/{previous}", None, "DELETE")
        self._token_name = name
        self._counts["tokens_replaced"] += 1

    async def _hold(self) -> None:
        """Sends a transaction that fails, which makes the nodes delay other writes to its key for a second."""
        compare = [{"key": _HELD, "revision": 0}]
        await self._post("/txn", {"compare": compare, "then": [{"delete": _HELD}], "hold": 1 + next(self._numbers)})

    async def _disturb(self) -> None:
        if self._counts["nodes_paused"] > self._counts["leaders_killed"]:
            await asyncio.to_thread(self._cluster.kill_leader)
            self._counts["leaders_killed"] += 1
        else:
            await asyncio.sleep(1)
            pids = await asyncio.to_thread(self._cluster.pause, self._rng.randrange(_NODES))
            try:
                await asyncio.sleep(self._rng.uniform(0.5, 2))
            finally:
                self._cluster.resume(pids)
            self._counts["nodes_paused"] += 1

    async def _post(self, path: str, document: object, method: str = "POST") -> dict[str, Any]:
        """Sends a request with the root token until a node answers it for good."""
        body, deadline_ns = None if document is None else json.dumps(document).encode(), deadline_after_ms(TIMEOUT_MS)
        while ms_until(deadline_ns) > 0:
            with contextlib.suppress(Unavailable, Unknown):
                node = self._rng.randrange(_NODES)
                reply = await asyncio.to_thread(self._cluster.request, node, method, path, body)
                if reply.status < 500 and "retry-after" not in reply.headers:
                    return reply.json
            await asyncio.sleep(0.05)
        raise TimeoutError(f"no node has answered {method} {path}")


async def _run_on(cluster: LocalCluster, seconds: float, seed: int) -> results.CampaignResult:
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(4 * _CALLERS))
    return await _Run(cluster, seed).run(seconds)


def main() -> int:
    parser = results.parser(__doc__)
    parser.add_argument("--seconds", type=float, default=60.0)
    options = results.parse(parser)
    logging.getLogger("vaultdb.client").setLevel(logging.ERROR)  # It warns of every failover.
    with LocalCluster(_NODES, settings=QUICK_RESTARTS, is_secure=True) as cluster:
        result = asyncio.run(_run_on(cluster, options.seconds, options.seed))
    return results.report(results.CampaignResult(dict(result.figures), result.faults, options.seed), options.json)
