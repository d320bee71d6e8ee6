"""One seed: clients pipeline, block, disconnect and lose their tokens while keys expire.

In odd seeds, nodes also fail. In even seeds they do not, so no request with a valid token may fail there.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable
from contextlib import closing

import pytest

from tests.simulation.checkers import Violation
from tests.simulation.transactions.checks import SECRET, Checks
from tests.simulation.transactions.clients import LISTS, OPERATIONS_MAX, Client
from tests.simulation.transactions.loop import VirtualLoop, use_world
from tests.simulation.transactions.node import Node, Proposal
from tests.simulation.transactions.oracle import check_values, final_reads
from tests.simulation.transactions.scripts import STEP_MS, use_runners
from tests.simulation.world import World
from vaultdb import limits
from vaultdb.api.auth import token_table
from vaultdb.api.auth.rights import ALL_RIGHTS
from vaultdb.api.gateway import pacing, pieces
from vaultdb.api.gateway.pacing import PACE_NS
from vaultdb.api.resp.txn import pages
from vaultdb.api.resp.txn.permits import PERMITS_MAX
from vaultdb.kv import commands
from vaultdb.kv.encoding import rows
from vaultdb.kv.execution.pieces import UPLOAD_MS
from vaultdb.net import tokens
from vaultdb.runtime.clock import NS_PER_MS, wall_ms
from vaultdb.wire.codec import pack

_CLIENTS = 24
_LOAD_S = 6
_END_S = 180
"""The time within which every request must end."""
_SHARED_TOKENS = ("shared0", "shared1")
"""The tokens that several connections use, whose transactions can therefore be merged."""
_LASTING_TOKENS = ("lasting0", "lasting1")


class TransactionCluster:
    def __init__(self, seed: int, *, keep_all: bool = False) -> None:
        self.seed = seed
        self.world = World(seed, keep_all=keep_all)
        self.loop = VirtualLoop(self.world)
        self.is_paced = seed % 3 == 2
        self.checks = Checks(self.world, (PACE_NS + NS_PER_MS) * self.is_paced)
        self.has_tokens = self.world.chance(0.8)
        self._has_faults = seed % 2 == 1
        self._rng = self.world.rng
        self._tokens = [*_SHARED_TOKENS, *_LASTING_TOKENS, *[f"own{number}" for number in range(_CLIENTS)]]
        self._nodes: list[Node] = []

    def run(self) -> None:
        with pytest.MonkeyPatch.context() as patches, closing(self.loop):
            use_world(patches, self.world)
            runners = use_runners(patches, self.loop)
            patches.setattr(limits, "COMMAND_OPERATIONS_MAX", OPERATIONS_MAX)
            patches.setattr(limits, "EXPIRIES_PER_ENTRY", 3)
            patches.setattr(limits, "EXPIRIES_PER_SMALL_ENTRY", 1)
            patches.setattr(pacing, "_WRITERS_MIN", 1)
            patches.setattr(pieces, "PIECE_BYTES", limits.KIB)
            patches.setattr(pages, "CACHE", pages.PageCache())
            patches.setattr(limits, "PAGE_CACHE_BYTES_MAX", 0)  # The nodes would otherwise share their pages.
            try:
                self.loop.run_until_complete(self._run())
            finally:
                self.world.note = self.loop.call_exception_handler = lambda _: None
                self.loop.failure = None
                self.loop.run_until_complete(self._stop())
                for runner in runners:
                    runner.abort()
                for node in self._nodes:
                    node.storage.close()

    def figures(self) -> Counter[str]:
        return self.checks.counts + Counter(
            events=self.world.events_total, simulated_ns=self.world.now_ns, entries=self.checks.machine.applied_index
        )

    def commit(self, proposal: Proposal) -> None:
        self.checks.apply(wall_ms(), proposal)
        for node in self._nodes:
            node.from_leader.send(node.apply, wall_ms(), proposal)

    async def _run(self) -> None:
        self._nodes += [Node(self, f"n{number}") for number in range(3)]
        self._store_tokens()
        self._expire()
        await asyncio.sleep(0.1)
        faults = [self._disturb(node) for node in self._nodes if self._has_faults]
        clients = [*map(self._use, range(_CLIENTS)), self._clear_cache(), self._delay_pop()]
        clients += [self._write_late("ttl/many/"), self._write_late("ttl/deferred/"), self._abandon_refusal()]
        clients += [self._mix(is_plain=not number) for number in range(3)]
        await asyncio.gather(*clients, *[self._retry() for _ in range(8)], self._revoke(), *faults)
        await self._until("a closed connection is still busy", lambda: not any(n.connections.open for n in self._nodes))
        await asyncio.sleep(10)
        if self.seed % 4 == 0:
            await self._pass_slow_scripts()
        for client in self.checks.clients:
            is_valid = not self.has_tokens or client.token in self._tokens
            self.checks.check_client(client, is_undisturbed=is_valid and not self._has_faults)
        await self._check_nothing_is_left()
        await self._check_values()

    async def _stop(self) -> None:
        for node in self._nodes:
            if not node.gateway.closed:
                node.kill()
        while tasks := asyncio.all_tasks() - {asyncio.current_task()}:
            for task in tasks:
                task.cancel()
            await asyncio.sleep(0.1)

    def _expire(self) -> None:
        """Append an empty entry when something is due, as a leader does."""
        self.loop.call_later(0.1, self._expire)
        if 0 < self.checks.machine.next_due_ms <= wall_ms():
            self.commit(Proposal(pack([])))

    # Clients and faults.

    async def _connect(self, token: str, node: Node | None = None) -> Client:
        node = node or self._rng.choice(self._nodes)
        await self._until(f"{node.name} is down", lambda: not node.gateway.closed)
        clients = self.checks.clients
        clients.append(Client(self.world, node, len(clients), token if self.has_tokens else ""))
        return clients[-1]

    async def _use(self, number: int) -> None:
        await self._pause(_LOAD_S)
        has_own_token = self.has_tokens and self.world.chance(0.5)
        client = await self._connect(f"own{number}" if has_own_token else self._rng.choice(_SHARED_TOKENS))
        if self.world.chance(0.6):
            self.loop.call_later(self._rng.random() * self._rng.choice((0.02, 1, 4)), client.leave)
        for _ in range(2):
            if client.left_ns is None:
                for _ in range(self._rng.choice((1, 2, 5))):
                    client.add_random(has_own_token=has_own_token)
                await self._exchange(client)
        client.leave()

    async def _mix(self, *, is_plain: bool) -> None:
        """Send mixed pipelines at the same moments as other clients, so that they conflict."""
        for _ in range(4):
            await asyncio.sleep(1.5 - self.loop.time() % 1.5 + self._rng.random() / 100)
            client = await self._connect(_LASTING_TOKENS[0])
            for _ in range(self._rng.choice((2, 4) if is_plain else (3, 8, 12))):
                client.add_mixed(is_plain=is_plain)
            await self._exchange(client)
            client.leave()

    async def _clear_cache(self) -> None:
        """Have a script delete keys of which at least one expires during each of its runs."""
        await self._pause(_LOAD_S)
        client = await self._connect(_LASTING_TOKENS[0])
        for number in range(self._rng.choice((10, 10, 90))):
            client.add(f"SET cache/{number} 1 PX {300 * (number + 1)}", writes=False)
        client.add_script("clear", 300 // STEP_MS)
        await self._exchange(client)
        client.leave()

    async def _delay_pop(self) -> None:
        """One long script pushes a job while another waits to hold the list. The worker leaves at about that time."""
        await self._pause(_LOAD_S)
        clients = worker, producer, counter = [await self._connect(_LASTING_TOKENS[1]) for _ in range(3)]
        worker.add("BLMOVE jobs taken/@ LEFT LEFT 0", is_short=False, blocks=True)
        producer.add_script("produce", 10, "jobs")
        counter.add_script("count", self._rng.choice((14, 14, 30)), "jobs")
        for client in clients:
            client.send()
            await self._pause(0.4)
        await self._exchange(producer)
        for client in clients:
            await self._pause(1)
            client.leave()

    async def _write_late(self, group: str) -> None:
        """Write to keys that are overdue, either because many expire together or because a script has deferred that."""
        await self._pause(_LOAD_S)
        client = await self._connect(_LASTING_TOKENS[1])
        keys = [group + name for name in ("hits", "lock", "inbox", "cart", "seen")]
        texts = ["MSET #hits 100 #lock 1; RPUSH #inbox old; HSET #cart old 1; SADD #seen old; SET #flag 1 PX 600"]
        texts += [f"PEXPIRE {key} 2000" for key in keys]
        if "many" in group:
            client.add(";".join(f"SET {group}{number} 1 PX 1990" for number in range(40)), writes=False)
        client.add(";".join(texts).replace("#", group), writes=False)
        await self._exchange(client)
        if "deferred" in group:
            text = self._rng.choice(("REQUIRE #flag; WORK 15; INCR #hits", "WORK 20; INCR #hits")).replace("#", group)
            client.add(text, keys=" ".join([f"{group}flag", *keys]), writes=False, is_short=False)
            client.send()
        await asyncio.sleep(1.9)
        writers = [await self._connect(_LASTING_TOKENS[0]) for _ in range(3)]
        for _ in range(2):
            for writer in writers:
                writer.add(f"GET {group}hits", writes=False)
                writer.add_expiring(group)
            await asyncio.gather(*map(self._exchange, writers))
        for one in (client, *writers):
            one.leave()

    async def _retry(self) -> None:
        """Send a request twice. The first may have been answered, be in flight, or have been abandoned."""
        await self._pause(_LOAD_S)
        first, second = [await self._connect(_LASTING_TOKENS[0]) for _ in range(2)]
        second.add_retry(first.add_expiring("ttl/retried/", once=True))
        first.send()
        await self._pause(self._rng.choice((0.01, 1)))
        if self.world.chance(0.3):
            first.leave()
        for client in (second, first):
            await self._exchange(client)
            client.leave()

    async def _abandon_refusal(self) -> None:
        """Leave a pipeline in which a write follows a request that exceeds a limit."""
        await self._pause(_LOAD_S)
        client = await self._connect(_LASTING_TOKENS[1])
        client.add("HSET hash @ 1")
        client.add_over_limit(once=self.world.chance(0.7))
        client.add("SET done/@ 1")
        client.send()
        client.leave()

    async def _pass_slow_scripts(self) -> None:
        """While slow scripts take turns at a key, a script that declares no keys writes it. It may wait for them three
        times (docs/internals/waiting.md), and must not delay such a script for another key.
        """
        workers, steps = [await self._connect(_LASTING_TOKENS[0], node) for node in self._nodes], 20
        writer, other = [await self._connect(_LASTING_TOKENS[1], self._nodes[0]) for _ in range(2)]

        async def repeat(client: Client, text: str, keys: str, limit_s: float) -> None:
            while writer.unanswered:
                request = client.add(text, keys=keys, writes=False)
                client.send()
                await self._until(f"{request} still waits beside slow scripts", lambda: not client.unanswered, limit_s)

        async def write(limit_s: float) -> None:
            await asyncio.sleep(2)
            writer.send()
            await self._until("a script still waits beside slow scripts", lambda: not writer.unanswered, limit_s)

        writer.add(self._rng.choice(("SET runs 0", "SET runs 0", "INCR runs")), keys="", writes=False)
        limit_s = 3 * len(workers) * (steps + 3) * STEP_MS / 1_000
        slow = [repeat(worker, f"WORK {steps}; INCR runs", "runs", limit_s) for worker in workers]
        await asyncio.gather(*slow, write(limit_s), repeat(other, "SET unrelated 0", "", 1))
        await asyncio.sleep(2)

    async def _revoke(self) -> None:
        for _ in range(self._rng.choice((0, 2, 4))):
            await self._pause(_LOAD_S / 2)
            busy = [client.token for client in self.checks.clients if client.unanswered and client.left_ns is None]
            if names := [name for name in self._tokens if name in busy and name not in _LASTING_TOKENS]:
                self._tokens.remove(name := self._rng.choice(names))
                self.checks.counts["revocations"] += 1
                await self._revoke_while_waiting(name)

    async def _revoke_while_waiting(self, token: str) -> None:
        """Revoke a token while one of its writes waits for a hold, and one of its reads waits for the log."""
        clients = holder, writer, reader = [await self._connect(one) for one in (_LASTING_TOKENS[0], token, token)]
        holder.add_script("compute", 14, "held")
        writer.add("MSET done/@ 1 held 1")
        for client in (reader, holder, writer):
            client.send()
            await self._pause(0.6)
        self._store_tokens(token)
        reader.add(f"GET secret/{token}", writes=False)
        await asyncio.gather(*map(self._exchange, clients))
        for client in clients:
            client.leave()

    def _store_tokens(self, revoked: str = "") -> None:
        valid = [token_table.AccessToken(one, tokens.digest_of(one), ALL_RIGHTS, 0, 0) for one in self._tokens]
        pairs = [limits.TOKENS_KEY, token_table.encode(token_table.TokenTable(valid))]
        pairs += [f"secret/{revoked}".encode(), SECRET.encode()] if revoked else []
        self.commit(Proposal(pack([[1, [commands.PUT, pairs]]]), revoked=revoked))

    async def _disturb(self, node: Node) -> None:
        for _ in range(2):
            await self._pause(_LOAD_S)
            fault, duration_s = self._rng.choice(("crash", "partition", "lag", "loss")), self._rng.choice((0.3, 2, 7))
            self.world.note(f"{fault} of {node.name} for {duration_s} s")
            self.checks.counts[f"fault_{fault}"] += 1
            end_s = self.loop.time() + duration_s
            if fault == "loss":
                node.lossy_until_s = end_s
            else:
                node.from_leader.stalled_until_s = end_s
            if fault == "partition":
                node.to_leader.stalled_until_s = end_s
            if fault == "crash":
                node.kill()
            await asyncio.sleep(duration_s)
            if fault == "crash":
                node.start()

    # The end of a run.

    async def _check_values(self) -> None:
        requests = [request for client in self.checks.clients for request in client.requests]
        reader = await self._connect(_LASTING_TOKENS[0])
        requests += [reader.add(text, writes=False) for text in final_reads(requests)]
        await self._exchange(reader)
        self.checks.check_client(reader, is_undisturbed=True)
        check_values(requests, self.checks.expiries)
        if self.checks.late_writes:
            raise Violation(f"{self.checks.late_writes} were written after their deadlines")

    async def _check_nothing_is_left(self) -> None:
        for node in self._nodes:
            if node.gateway.gate.holds or node.gateway.gate.turn_listeners:
                raise Violation(f"a hold or a ticket is left at {node.name}")
        if not self._has_faults and any(b"jobs" in row for _, row in self.checks.stored(rows.WAITERS)):
            raise Violation("the registration of a waiter without a timeout is left")
        await asyncio.gather(*map(self._check_permits, self._nodes))
        # A record that a failed node could not release has a deadline, after which the next request removes it.
        deadline_s = self.loop.time() + (_END_S if self._has_faults else 0)
        while left := self.checks.stored(rows.WAITING_LINE):
            if self.loop.time() >= deadline_s:
                raise Violation(f"a turn is left: {left}")
            client = await self._connect(_LASTING_TOKENS[0])
            for key in LISTS:
                client.add(f"RPUSH {key} @")
            await self._exchange(client)
            self.checks.check_client(client, is_undisturbed=True)
            await asyncio.sleep(5)
        await self._until("a piece is left", lambda: not self.checks.stored(rows.PIECES), UPLOAD_MS // 1_000)

    async def _check_permits(self, node: Node) -> None:
        """If a permit or a runner had not been returned, two of these scripts would run one after the other."""
        clients = [await self._connect(_LASTING_TOKENS[number % 2], node) for number in range(PERMITS_MAX)]
        del clients[PERMITS_MAX if self.has_tokens else -1 :]  # A single owner does not get all permits.
        steps, began_s = 40, self.loop.time()
        for client in clients:
            client.add(f"WORK {steps}", keys="", writes=False)
        await asyncio.gather(*map(self._exchange, clients))
        for client in clients:
            self.checks.check_client(client, is_undisturbed=True)
        if self.loop.time() - began_s >= 2 * steps * STEP_MS / 1_000:
            raise Violation(f"a permit is left at {node.name}")

    async def _exchange(self, client: Client) -> None:
        client.send()
        failure = f"the pipeline up to {client.requests[-1]} has not ended"
        await self._until(failure, lambda: not client.unanswered or client.left_ns is not None)

    async def _until(self, failure: str, is_done: Callable[[], bool], timeout_s: float = _END_S) -> None:
        deadline_s = self.loop.time() + timeout_s
        while not is_done():
            if self.loop.time() > deadline_s:
                raise Violation(f"{failure} after {timeout_s} s")
            await self._pause(0.3)

    async def _pause(self, longest_s: float) -> None:
        await asyncio.sleep(self._rng.random() * longest_s)
