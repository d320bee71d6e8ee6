"""Increments a counter with WATCH and MULTI while leaders are killed.

    python -m bench redis-transactions [--minutes 5] [--every 5] [--nodes 5] [--workers 8]

A transaction that redis-py reports as done must take effect once, on the value that it read, and a refused one never.
"""

from __future__ import annotations

from argparse import Namespace

from bench.chaos.presets.run import Figures, PresetRun, run_preset
from bench.chaos.record import DONE, REFUSED, UNKNOWN
from bench.chaos.transports.http import PatientHttpTransport
from bench.chaos.workload.redis_py import WATCHED, RedisPyClient
from bench.chaos.workload.writes import PutOp
from bench.harness import results


async def preset(run: PresetRun, options: Namespace) -> Figures:
    await run.send(PatientHttpTransport(run.addresses, run.rng), [PutOp(WATCHED, "0")])
    clients = [RedisPyClient(run.addresses, run.new_client(), run.record) for _ in range(options.workers)]
    await run.repeat_with_kills([client.increment_watched for client in clients], 60 * options.minutes, options.every)
    if not run.record.outcomes["EXEC", DONE]:
        run.problems.append("void: no transaction succeeded")
    return {f"transactions_{outcome}": run.record.outcomes["EXEC", outcome] for outcome in (DONE, REFUSED, UNKNOWN)}


def main() -> int:
    parser = results.parser(__doc__)
    parser.add_argument("--minutes", type=float, default=5)
    parser.add_argument("--every", type=float, default=5, help="seconds from one kill to the next")
    parser.add_argument("--nodes", type=int, default=5)
    parser.add_argument("--workers", type=int, default=8)
    options = results.parse(parser)
    return results.report(run_preset(preset, options), options.json)
