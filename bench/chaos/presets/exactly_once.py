"""Checks that retried increments and orders are executed exactly once, while replies are lost and leaders are killed.

    python -m bench exactly-once [--increments 20000] [--orders 500] [--drop 0.1] [--seed S] [--nodes 5]
    python -m bench exactly-once --control

Proxies drop a share of the replies after the node has executed the request. Clients retry with the same idempotency
key, or the same sequence number in a session. The leader is killed after every thousand increments. Two gateways
compete to move each order from NEW to SENT to FILLED.

--control omits the keys and sessions, and succeeds if the checkers report the repeated increments.
"""

from __future__ import annotations

import asyncio
import itertools
from argparse import Namespace
from collections.abc import Iterator

from bench.chaos.presets.run import Figures, PresetRun, run_preset
from bench.chaos.record import DONE
from bench.chaos.transports.http import PatientHttpTransport, SessionTransport
from bench.chaos.workload.base import WorkloadOp
from bench.chaos.workload.writes import CompareAndSetOp, ExchangeOp, IncrementOp
from bench.harness import results
from bench.harness.lossy_proxy import LossyProxy

_COUNTER = "counter"
_CLIENTS, _SESSIONS, _CALLS_PER_SESSION = 8, 4, 4
_GATEWAYS, _CALLS_PER_GATEWAY = 2, 4
_INCREMENTS_PER_KILL = 1_000


def _trade(orders: range) -> Iterator[WorkloadOp]:
    for number in orders:
        yield CompareAndSetOp(f"order/{number}", "NEW", None, 0)
        for before, after in (("NEW", "SENT"), ("SENT", "FILLED")):
            yield ExchangeOp(f"order/{number}", f"execution/{number}", before, after)


async def preset(run: PresetRun, options: Namespace) -> Figures:
    proxies = [LossyProxy(node.http, options.drop, run.rng) for node in run.addresses]
    await asyncio.gather(*(proxy.start() for proxy in proxies))
    nodes = [node._replace(http=proxy.port) for node, proxy in zip(run.addresses, proxies, strict=True)]
    increments = itertools.repeat(IncrementOp(_COUNTER, 1), options.increments)
    clients: dict[PatientHttpTransport, Iterator[WorkloadOp]] = {
        PatientHttpTransport(nodes, run.rng, has_keys=not options.control): increments for _ in range(_CLIENTS)
    }
    if not options.control:
        for _ in range(_SESSIONS):
            clients |= dict.fromkeys(await SessionTransport.open(nodes, run.rng, _CALLS_PER_SESSION), increments)
        for first in [*range(_CALLS_PER_GATEWAY)] * _GATEWAYS:
            clients[PatientHttpTransport(nodes, run.rng)] = _trade(range(first, options.orders, _CALLS_PER_GATEWAY))
    run.start(itertools.starmap(run.send, clients.items()))
    while await run.wait(lambda: run.record.outcomes["Increment", DONE] // _INCREMENTS_PER_KILL > run.leaders_killed):
        await run.kill_leader("consensus" if run.leaders_killed % 2 else None)
    await asyncio.gather(*(proxy.close() for proxy in proxies))
    run.problems += run.record.examples.values()
    replayed = sum(transport.replayed for transport in clients)
    if not (run.leaders_killed and replayed):
        run.problems.append("void: no leader was killed, or no retry got a stored reply")
    return {
        "increments": options.increments,
        "increments_counted": int(run.cluster.get(0, _COUNTER) or 0),
        "replies_dropped": sum(proxy.dropped for proxy in proxies),
        "answers_replayed": replayed,
    }


def main() -> int:
    parser = results.parser(__doc__)
    parser.add_argument("--increments", type=int, default=20_000)
    parser.add_argument("--orders", type=int, default=500)
    parser.add_argument("--drop", type=float, default=0.1, help="share of the replies")
    parser.add_argument("--nodes", type=int, default=5)
    parser.add_argument("--control", action="store_true")
    options = results.parse(parser)
    if not options.control:
        return results.report(run_preset(preset, options), options.json)
    options.increments, options.nodes = min(options.increments, _INCREMENTS_PER_KILL), 3
    result = run_preset(preset, options)
    is_found = any("nobody asked for that" in message for message in result.faults)
    figures = {**result.figures, "bugs_planted": 1, "bugs_found": int(is_found)}
    missed = [] if is_found else ["the checkers did not report the repeated increments"]
    return results.report(results.CampaignResult(figures, missed, options.seed), options.json)
