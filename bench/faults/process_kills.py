"""Kills processes of the nodes again and again under a steady load of writes. Their supervisors restart them.

    python -m bench process-kills [--kills 50] [--processes storage] [--seed S] [--nodes 5]

Each kill (-9) hits the api, consensus or storage process of a random node. The time to serving is measured from the
kill until that node executes a write again, for which it needs all three. RocksDB loses what it had not flushed, and
the entries since then must be applied again exactly once. At the end every acknowledged write must be there, the
revision must equal the number of writes that took effect, and all nodes must have the same state.

Then the supervision itself is tested. In one case a node's files name pids that now belong to other processes, which no
command may touch. In the other a process is killed whenever it comes up, and the supervisor must give up and report
why. The exit status is 0 only if all of this went well.

Planted bug that this test caught: storage that comes up one entry ahead of its data.
"""

from __future__ import annotations

import json
import random
import subprocess
from collections.abc import Sequence
from pathlib import Path

from bench.harness import results
from bench.harness.cluster import QUICK_RESTARTS, TIMEOUT_MS, LocalCluster, kill_now, wait_until
from bench.harness.results import CampaignResult
from bench.load.ledger import Ledger
from bench.load.steady import running
from vaultdb.cluster import view
from vaultdb.config import load
from vaultdb.limits import KIB
from vaultdb.runtime.clock import NS_PER_MS, deadline_after_ms, monotonic_ns, ms_until, sleep_ms

PROCESSES = ("api", "consensus", "storage")
SETTINGS = {
    "storage.memtable_bytes": str(256 * KIB),
    "storage.flush_interval_ms": "1000",
    **QUICK_RESTARTS,
}
_RESTARTS_MAX = 5
"""The number of restarts after which the supervisor must give up on a process that keeps being killed."""
_SETTLE_MS = (50, 600)
"""The range of the pause between two kills. It may be shorter or longer than a node needs to reapply its log."""
_POLL_MS = 2


def kill_processes(cluster: LocalCluster, kills: int, processes: Sequence[str], rng: random.Random) -> list[float]:
    """Kill random processes while the load runs. Return the time in ms that each node took to serve again."""
    times = []
    for number in range(1, kills + 1):
        sleep_ms(rng.uniform(*_SETTLE_MS))
        node, process = rng.randrange(cluster.nodes), rng.choice(processes)
        kill_now(cluster.pids(node), process)
        killed_ns = monotonic_ns()
        wait_until_served(cluster, node)
        times.append((monotonic_ns() - killed_ns) / NS_PER_MS)
        print(f"kill {number:3}  {process:9} of node{node} serves again after {times[-1]:6.0f} ms", flush=True)
    return times


def wait_until_served(cluster: LocalCluster, node: int) -> None:
    """Wait until the node can execute a write. The write deletes a missing key, so it goes through the log but adds no
    revision. A read would not do, because a leader's api process answers reads for as long as its lease lasts, even if
    the consensus process is down.
    """
    wait_until(
        lambda: cluster.request(node, "DELETE", "/key/nothing").status in (200, 404),
        f"node{node} executes a write after a kill",
        poll_ms=_POLL_MS,
    )


def check_pid_reuse(cluster: LocalCluster) -> list[str]:
    """Check that commands on a dead node spare unrelated processes that have reused its pids. Return any violations."""
    node = load(cluster.config_path, environment={}).node(0)
    pids = set(cluster.pids(0).values())
    cluster.kill(0)
    with subprocess.Popen(["sleep", "600"]) as unrelated:
        try:
            for path in (node.supervisor_status_path, node.lock_path):
                _rename_pids(path, pids, unrelated.pid)
            cluster.launch("kill", "node0", is_checked=False)
            cluster.launch("restart", "node0")
            cluster.launch("stop")
            is_alive = unrelated.poll() is None
        finally:
            unrelated.kill()
    return [] if is_alive else ["a process was killed that had only the pid of one of the cluster's"]


def _rename_pids(path: Path, old: set[int], new: int) -> None:
    def renamed(found: object) -> object:
        if isinstance(found, dict):
            return {name: new if name == "pid" and value in old else renamed(value) for name, value in found.items()}
        return [renamed(one) for one in found] if isinstance(found, list) else found

    path.write_text(json.dumps(renamed(json.loads(path.read_text(encoding="utf-8")))), encoding="utf-8")


def crash_loop() -> tuple[int, list[str]]:
    """Kill storage whenever it comes up, until the supervisor gives up. Return the number of restarts, and any
    violations.
    """
    settings = {"supervisor.backoff_max_ms": "100", "supervisor.crash_loop_restarts": str(_RESTARTS_MAX)}
    with LocalCluster(1, settings=settings) as cluster:
        node = load(cluster.config_path, environment={}).node(0)
        killed: set[int] = set()
        deadline_ns = deadline_after_ms(TIMEOUT_MS)
        while view.read_node_files(node).supervisor is not None:
            if ms_until(deadline_ns) < 0:
                return len(killed), [f"a process was killed {len(killed)} times, and is still started again"]
            for entry in view.read_node_files(node).processes:
                if entry.get("name") == "storage" and entry.get("pid") not in (None, *killed):
                    kill_now({"storage": entry["pid"]})
                    killed.add(entry["pid"])
            sleep_ms(_POLL_MS)
        reason = view.read_node_files(node).failure or ""
    return len(killed) - 1, [] if "storage" in reason else [f"the node gave up and did not say why: {reason!r}"]


def campaign(kills: int, processes: Sequence[str], seed: int, nodes: int) -> CampaignResult:
    rng = random.Random(seed)
    with LocalCluster(nodes, settings=SETTINGS) as cluster:
        ledger = Ledger(cluster, rng, pause_s=0.01)
        with running(ledger):
            times = kill_processes(cluster, kills, processes, rng)
        violations = [*ledger.violations, *ledger.check()]
        lost = len(violations)
        differing = cluster.differing_states()
        revision = cluster.status(0)["revision"]
        touched = check_pid_reuse(cluster)
    most = ledger.acknowledged + ledger.unknown
    if not ledger.acknowledged <= revision <= most:
        violations.append(
            f"the revision is {revision}, not between {ledger.acknowledged} and {most}: not each write once"
        )
    restarts, endless = crash_loop()
    figures = {
        "kills": kills,
        **results.spread("serving_ms", times),
        "writes_acknowledged": ledger.acknowledged,
        "writes_unknown": ledger.unknown,
        "writes_lost": lost,
        "strangers_killed": len(touched),
        "restarts_in_crash_loop": restarts,
        "states_compared": 1,
        "states_differing": len(differing),
    }
    return CampaignResult(figures, [*violations, *differing, *touched, *endless], seed)


def main() -> int:
    parser = results.parser(__doc__)
    parser.add_argument("--kills", type=int, default=50)
    parser.add_argument("--processes", nargs="+", choices=PROCESSES, default=PROCESSES)
    parser.add_argument("--nodes", type=int, default=5)
    arguments = results.parse(parser)
    found = campaign(arguments.kills, arguments.processes, arguments.seed, arguments.nodes)
    return results.report(found, arguments.json)
