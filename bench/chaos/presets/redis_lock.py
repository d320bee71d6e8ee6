"""Changes a counter under a lock of redis-py while leaders are killed.

    python -m bench redis-lock [--seconds 300] [--kills-every 5] [--processes 8] [--nodes 5] [--seed S]

The lock must never have two holders, and no change may be lost.
"""

from __future__ import annotations

from argparse import Namespace

from bench.chaos.presets.run import Figures, PresetRun, run_preset
from bench.chaos.workload.redis_py import LOCKED, RedisPyClient
from bench.harness import results


async def preset(run: PresetRun, options: Namespace) -> Figures:
    clients = [RedisPyClient(run.addresses, run.new_client(), run.record) for _ in range(options.processes)]
    await run.repeat_with_kills([client.increment_locked for client in clients], options.seconds, options.kills_every)
    counter, changes = int(run.cluster.get(0, LOCKED) or 0), len(run.record.lock_holds)
    if counter != changes:
        run.problems.append(f"the counter is {counter} after {changes} changes")
    return {"changes": changes, "counter": counter}


def main() -> int:
    parser = results.parser(__doc__)
    parser.add_argument("--seconds", type=float, default=300)
    parser.add_argument("--kills-every", type=float, default=5, metavar="SECONDS")
    parser.add_argument("--processes", type=int, default=8, help="the number of competing clients")
    parser.add_argument("--nodes", type=int, default=5)
    options = results.parse(parser)
    return results.report(run_preset(preset, options), options.json)
