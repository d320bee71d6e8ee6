"""Lists and runs the benchmarks and fault campaigns.

    python -m bench                  list them
    python -m bench NAME --help      describe one, with its options
    python -m bench NAME [options]   run it

The benchmarks of a cluster's performance measure the compiled build, which they create in build/compiled if it is
missing or out of date. All others run the sources. BENCH_PROGRAM=DIRECTORY selects another source tree for the nodes,
so BENCH_PROGRAM=. measures the sources.

A benchmark's module is imported only when it runs, so this file needs nothing but the standard library.
"""

from __future__ import annotations

import importlib
import os
import signal
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple, NoReturn

_ROOT = Path(__file__).parents[1]
_RESTARTED = "BENCH_RESTARTED_IN_VENV"
"""The environment variable that marks a process as already restarted in `.venv`, so that it is not restarted again."""

_COMPILER = ("cc:gcc",)
_OTHER_STORES = ("etcd:etcd-server", "redis-server:redis-server")
_FAULT_TOOLS = ("strace:strace", "mkfs.ext4:e2fsprogs", "ip:iproute2", "nft:nftables", *_COMPILER)


class Benchmark(NamedTuple):
    module: str
    """The module below `bench` whose `main()` parses `sys.argv` and returns the exit status."""
    summary: str
    tools: tuple[str, ...] = ()
    """Programs to install first if they are missing and the user is root, as `program:Debian package`."""


_ON_COMPILED_BUILD = "Performance of a cluster"
GROUPS = {
    _ON_COMPILED_BUILD: {
        "promises": Benchmark("promises.main", "checks every promised figure, as ./test_cluster.sh does"),
        "capacity": Benchmark("perf.capacity", "CPU time per request, and the rates of five hosts", _COMPILER),
        "ycsb": Benchmark(
            "perf.ycsb.main", "YCSB workloads, beside other stores or a commit", (*_OTHER_STORES, *_COMPILER)
        ),
        "local-reads": Benchmark(
            "perf.local_reads", "reads under read leases, and the cost of a holder's failure", _COMPILER
        ),
        "queued-writes": Benchmark("perf.queued_writes", "writes with and without ack=queued", _COMPILER),
        "collections": Benchmark(
            "perf.collections", "commands on large collections, beside Redis", (*_OTHER_STORES[1:], *_COMPILER)
        ),
        "pipelines": Benchmark(
            "perf.pipelines", "mixed Redis pipelines, beside Valkey and Redis", (*_OTHER_STORES[1:], *_COMPILER)
        ),
        "software": Benchmark("software.speed", "third-party Redis programs, beside Redis", _OTHER_STORES[1:]),
        "software-queues": Benchmark("software.queue_rates", "four job queues, with two ways of storing large hashes"),
        "bookings": Benchmark("perf.bookings", "concurrent transactions on one key, and transaction functions"),
        "archive": Benchmark("perf.archive", "the cost of the archiver, and what is lost with all nodes", _COMPILER),
        "mirrors": Benchmark("perf.mirrors", "the age of mirrors under a feed of quotes"),
        "crowd": Benchmark("perf.crowd.main", "a thousand clients that start together", _OTHER_STORES[:1]),
        "feed": Benchmark("perf.feed", "a feed of quotes through a leader kill and the loss of the quorum"),
        "neighbours": Benchmark(
            "perf.neighbours.main", "the latency of small requests beside large ones", _OTHER_STORES
        ),
        "trading-day": Benchmark("perf.trading_day.main", "latency, CPU, memory and disk writes over 20 minutes"),
        "distance": Benchmark(
            "perf.distance", "three distant sites, beside etcd (root)", (*_FAULT_TOOLS, *_OTHER_STORES[:1])
        ),
        "idle": Benchmark("perf.idle", "CPU time and memory of an idle cluster"),
        "scaling": Benchmark("perf.scaling", "checks that ten times the work costs at most ten times as much"),
        "large-data": Benchmark(
            "perf.large_data", "memory, reads, restart, backup, rebuild and restore with much data"
        ),
        "undo": Benchmark("perf.undo", "exporting and reverting many deleted keys"),
    },
    "Performance of the sources": {
        "bytecodes": Benchmark("perf.bytecodes.main", "Python bytecodes per request, by process and function"),
    },
    "Fault campaigns": {
        "leader-faults": Benchmark("faults.leader_faults", "kills, pauses, cuts off or stalls the leader (root)"),
        "failover": Benchmark(
            "faults.failover", "leader-faults in one table, beside etcd (root)", (*_FAULT_TOOLS, *_OTHER_STORES)
        ),
        "lost-writes": Benchmark(
            "faults.lost_writes", "writes lost in a failover, beside Redis (root)", (*_FAULT_TOOLS, *_OTHER_STORES[1:])
        ),
        "process-kills": Benchmark("faults.process_kills", "kills single processes, which supervisors restart"),
        "prevote": Benchmark("faults.prevote", "reconnects a follower after a partition, with and without PreVote"),
        "membership": Benchmark("faults.membership", "adds and removes members, and transfers the leadership"),
        "power-cut": Benchmark("faults.power_cut", "cuts the power of a whole cluster (root)"),
        "disk-faults": Benchmark("faults.disk_faults", "makes disks fail, fill up, slow down and hang"),
        "byte-flips": Benchmark("faults.byte_flips", "flips bytes in the files of nodes and backups"),
        "overload": Benchmark("faults.overload", "offers three times the peak load"),
        "garbage": Benchmark("faults.garbage", "sends malformed input to every port of its own cluster"),
        "software-faults": Benchmark("software.faults", "runs third-party Redis programs while leaders fail"),
        "software-backlog": Benchmark("software.backlog", "has four job queues work off a backlog through a failover"),
        "operations": Benchmark("faults.operations", "upgrades, replaces, grows and restores under load (root)"),
        "drill": Benchmark("faults.drill.main", "repairs several disasters in a row, as the manual says", _COMPILER),
        "alerting": Benchmark("faults.alerting.main", "checks that faults are reported in time (root)", _FAULT_TOOLS),
        "chaos": Benchmark("chaos.main", "all kinds of faults at once, with every reply checked (root)", _FAULT_TOOLS),
    },
    "Presets of the chaos test": {
        "exactly-once": Benchmark("chaos.presets.exactly_once", "retries writes whose replies are lost"),
        "watch-events": Benchmark("chaos.presets.watch_events", "watches through kills, snapshots and compaction"),
        "tape": Benchmark("chaos.presets.tape", "appends to a tape and consumes it, while leaders and consumers fail"),
        "redis-lock": Benchmark("chaos.presets.redis_lock", "holds a redis-py lock while leaders are killed"),
        "redis-transactions": Benchmark("chaos.presets.redis_transactions", "uses WATCH while leaders are killed"),
        "secure-clients": Benchmark("chaos.presets.secure_clients", "rotates tokens and cancels calls, over TLS"),
    },
    "Evaluation": {
        "scorecard": Benchmark(
            "scorecard.main", "runs the campaigns against the reliability targets", (*_FAULT_TOOLS, *_OTHER_STORES)
        ),
        "publish": Benchmark("publish", "measures the tables of a page in docs/measurements again"),
        "arm": Benchmark("arm.main", "checks reads from shared memory on ARM, with a model and an emulator"),
        "checkers": Benchmark("checkers.main", "checks recorded histories for linearizability"),
    },
}
BENCHMARKS = {name: benchmark for group in GROUPS.values() for name, benchmark in group.items()}


def listing() -> str:
    """Return the usage line and a table of all benchmarks."""
    lines = ["usage: python -m bench NAME [options]    (NAME --help shows the options)"]
    for title, group in GROUPS.items():
        lines += ["", f"{title}:", *(f"  {name:20}{benchmark.summary}" for name, benchmark in group.items())]
    return "\n".join(lines)


def program(name: str) -> Path:
    """Return the source tree from which the nodes of a benchmark run."""
    default = _ROOT / "build" / "compiled" if name in GROUPS[_ON_COMPILED_BUILD] else _ROOT
    return Path(os.environ.get("BENCH_PROGRAM") or default).resolve()


def run(name: str, options: list[str]) -> int:
    """Run a benchmark with these command-line options, and return its exit status."""
    benchmark = BENCHMARKS[name]
    # Without cached bytecode, every process of every node would compile all the modules that it imports.
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    if name != "publish":  # It runs other benchmarks, each with its own default.
        os.environ["BENCH_PROGRAM"] = str(program(name))
    is_restarted = os.environ.pop(_RESTARTED, None) is not None
    try:
        module = importlib.import_module(f"bench.{benchmark.module}")
    except ModuleNotFoundError:
        if is_restarted:
            raise
        _restart_in_venv([name, *options])
    tools = (*_OTHER_STORES, *_COMPILER) if "--comparison" in options else benchmark.tools
    if tools and not {"-h", "--help"} & set(options):
        subprocess.run([_ROOT / "packaging/install_tools.sh", *tools], check=True)
    # SIGTERM raises KeyboardInterrupt, so that `with` blocks stop the clusters that they have started.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    sys.argv = [f"python -m bench {name}", *options]
    return module.main() or 0


def _restart_in_venv(arguments: list[str]) -> NoReturn:
    """Install the development packages into `.venv`, and replace this process by the same command there."""
    for packages in ("run", "dev"):
        if status := subprocess.run([sys.executable, _ROOT / "requirements/environment.py", packages]).returncode:
            sys.exit(status)
    python = str(_ROOT / ".venv/bin/python")
    os.execve(python, [python, "-m", "bench", *arguments], os.environ | {_RESTARTED: "1"})


def main(arguments: list[str]) -> int:
    if not arguments or arguments[0] in ("-h", "--help"):
        print(listing())
        return 0
    if arguments[0] not in BENCHMARKS:
        print(f"There is no benchmark {arguments[0]!r}.\n\n{listing()}", file=sys.stderr)
        return 2
    return run(arguments[0], arguments[1:])


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
