"""Measures a cluster of three nodes with much data: memory, random reads, restart, backup, rebuild and restore.

    python -m bench large-data [--gigabytes 0.5 5] [--value-bytes 1000] [--rounds 5]

The nodes have the default settings. They are loaded through consensus, in random order and with values that RocksDB
cannot compress much. There is a row for each size, in GB of keys and values. A restart lasts until the node's first
linearizable read, for which it must have caught up. The other steps are timed as commands, and each is followed by
random reads that check the values. TMPDIR needs room for about five times the largest size, plus 4 GB.

The load time ends when every node has applied the writes. The other steps begin once compaction has finished. During
the rebuild, the other nodes take 100 writes per second; the run fails if one is lost or the leader changes.
"""

from __future__ import annotations

import base64
import json
import os
import random
import shutil
import signal
import statistics
import subprocess
from collections.abc import Iterator

import psutil

from bench.harness import results, tables
from bench.harness.cluster import LocalCluster, wait_until
from bench.harness.results import percentile, plain_parser
from bench.load.steady import Writer, lost_writes, running
from vaultdb import Client, config, limits
from vaultdb.cluster.launcher import control
from vaultdb.config import Config
from vaultdb.runtime.clock import NS_PER_MS, NS_PER_S, monotonic_ns

COLUMNS = (
    "data (GB)", "keys", "load time (s)", "memory per node (MB)", "random read latency (ms)", "batched reads (keys/s)",
)  # fmt: skip
RECOVERY_COLUMNS = (
    "data (GB)", "restart (ms)", "restart after kill -9 (ms)", "backup (s)", "backup size (MB)", "rebuild (s)",
    "write latency during the rebuild (ms)", "longest write pause (ms)", "restore and startup (s)",
)  # fmt: skip
_BACKGROUND_WORK = ("compaction_pending", "running_compactions", "running_flushes")
_SETTLE_MS = 1_800_000
_NODE = 2
_WRITE_KEYS_MAX = 5_000
_WRITE_BYTES_MAX = 2 * limits.MIB
_WRITES_PER_S = 100
_READS = 2_000
_KEYS_PER_READ = 100
_POLL_MS = 2
_STOPS_WITHIN_S = 60.0
_WAIT_MS = 300_000
_NOISE = base64.b64encode(random.Random(1).randbytes(6 * limits.MIB)).decode()


def key_of(number: int) -> str:
    return f"key-{number:09d}"


def value_of(number: int, size_bytes: int) -> str:
    at = number * 1_000_003 % (len(_NOISE) - size_bytes)
    return _NOISE[at : at + size_bytes]


def load(cluster: LocalCluster, keys: int, value_bytes: int = 100) -> None:
    """Write the keys, and wait until every node has applied them."""
    numbers = list(range(keys))
    random.Random(1).shuffle(numbers)
    count = min(_WRITE_KEYS_MAX, _WRITE_BYTES_MAX // value_bytes)
    for at in range(0, keys, count):
        body = json.dumps({key_of(number): value_of(number, value_bytes) for number in numbers[at : at + count]})
        _write(cluster, body.encode())
    for node in range(cluster.nodes):
        _wait_for_key(cluster, node, numbers[-1])


def _write(cluster: LocalCluster, body: bytes) -> None:
    """Write keys, and try again while the cluster is overloaded."""
    wait_until(lambda: cluster.request(0, "POST", "/key", body, timeout_s=60.0).status == 200, "a write", _WAIT_MS)


def _wait_for_key(cluster: LocalCluster, node: int, number: int = 0) -> None:
    wait_until(lambda: cluster.get(node, key_of(number)), f"node{node} has {key_of(number)}", _WAIT_MS, _POLL_MS)


def settle(cluster: LocalCluster) -> None:
    """Wait until every node has flushed and compacted its writes."""

    def has_settled(node: int) -> bool:
        storage = cluster.full_status(node)["storage"]
        is_flushed = storage and storage["flushed_index"] == storage["applied_index"]
        return bool(is_flushed) and not any(storage["rocksdb"][name] for name in _BACKGROUND_WORK)

    wait_until(lambda: all(map(has_settled, range(cluster.nodes))), "compaction has finished", _SETTLE_MS, 500)


def stop_cleanly(cluster: LocalCluster) -> None:
    pids = cluster.pids(_NODE)
    processes = [psutil.Process(pid) for pid in pids.values()]
    os.kill(pids["supervisor"], signal.SIGTERM)
    _, left = psutil.wait_procs(processes, timeout=_STOPS_WITHIN_S)
    assert not left, f"{left} did not stop"


def start_ms(cluster: LocalCluster, configuration: Config, node: int = _NODE) -> float:
    """Start the node, and return the time until its first linearizable read."""
    begun_ns = monotonic_ns()
    control.send_command(configuration, "restart", node=f"node{node}", timeout_ms=_WAIT_MS)
    _wait_for_key(cluster, node)
    return (monotonic_ns() - begun_ns) / NS_PER_MS


def restart_ms(cluster: LocalCluster, configuration: Config, rounds: int, *, is_killed: bool) -> float:
    """Stop and start the node repeatedly, and return the median time until its first linearizable read."""
    times = []
    for _ in range(rounds):
        if is_killed:
            cluster.kill(_NODE)
        else:
            stop_cleanly(cluster)
        times.append(start_ms(cluster, configuration))
    return statistics.median(times)


def rebuild(cluster: LocalCluster, faults: list[str]) -> list[str]:
    """Rebuild a follower while the other nodes take writes. Return the cells for its duration, latency and gap."""
    if cluster.leader_of_all() == _NODE:
        seconds_of(cluster, "transfer", "node0")
    term, writer = cluster.status(cluster.leader_of_all())["term"], Writer(cluster, _WRITES_PER_S, range(_NODE))
    with running(writer):
        begun_ns = monotonic_ns()
        seconds = seconds_of(cluster, "rebuild", f"node{_NODE}", "--force", "--discard")
        gap_ms = writer.longest_gap_ms(begun_ns, monotonic_ns())
    lost, elections = len(lost_writes(cluster, writer)), cluster.status(0)["term"] - term
    if lost or writer.given_up or elections:
        faults.append(f"during a rebuild: {lost} writes lost, {writer.given_up} given up, {elections} elections")
    latencies = [(ended - begun) / NS_PER_MS for begun, ended in writer.times]
    return [f"{seconds:,.1f}", _latency(latencies), f"{gap_ms:,.0f}"]


def _latency(times_ms: list[float]) -> str:
    return f"{percentile(times_ms, 0.5):.2f} / {percentile(times_ms, 0.99):.1f}"


def random_reads(cluster: LocalCluster, keys: int, value_bytes: int) -> tuple[list[float], float]:
    """Read random keys from one node with one client. Return the latencies of single-key reads in ms, and the
    throughput of multi-key reads in keys per second. The values of the single-key reads are checked.
    """
    source, latencies = random.Random(), []
    with Client(f"{cluster.host}:{cluster.ports(_NODE)['http']}") as client:
        for number in source.choices(range(keys), k=_READS):
            begun_ns = monotonic_ns()
            assert client.get(key_of(number)) == value_of(number, value_bytes).encode(), f"{key_of(number)} is wrong"
            latencies.append((monotonic_ns() - begun_ns) / NS_PER_MS)
        begun_ns, count = monotonic_ns(), 0
        for _ in range(10 * _READS // _KEYS_PER_READ):
            count += len(client.get_many(map(key_of, source.choices(range(keys), k=_KEYS_PER_READ))))
    return latencies, count * NS_PER_S / (monotonic_ns() - begun_ns)


def seconds_of(cluster: LocalCluster, *arguments: str) -> float:
    """Run a command without a time limit, and return how long it took. Its standard output is discarded."""
    begun_ns = monotonic_ns()
    environment = {**os.environ, "XDG_CACHE_HOME": str(cluster.directory / "cache")}
    subprocess.run(cluster.command(*arguments), stdout=subprocess.DEVNULL, env=environment, check=True)
    return (monotonic_ns() - begun_ns) / NS_PER_S


def measure(cluster: LocalCluster, keys: int, value_bytes: int, rounds: int, faults: list[str]) -> Iterator[str]:
    """Load the cluster, run all measurements, and yield the cells of both tables, without their first columns."""
    yield f"{keys:,}"
    configuration, backup = config.load(cluster.config_path, environment={}), cluster.directory / "backup"
    begun_ns = monotonic_ns()
    load(cluster, keys, value_bytes)
    yield f"{(monotonic_ns() - begun_ns) / NS_PER_S:,.1f}"
    settle(cluster)
    latencies, keys_per_s = random_reads(cluster, keys, value_bytes)
    memory = [
        sum(psutil.Process(pid).memory_full_info().pss for pid in cluster.pids(node).values()) for node in range(3)
    ]
    yield f"{max(memory) / 1e6:,.0f}"
    yield _latency(latencies)
    yield f"{keys_per_s:,.0f}"
    for is_killed in (False, True):
        yield f"{restart_ms(cluster, configuration, rounds, is_killed=is_killed):,.0f}"
    yield f"{seconds_of(cluster, 'backup', str(backup)):,.1f}"
    yield f"{sum(path.stat().st_size for path in backup.iterdir()) / 1e6:,.0f}"
    yield from rebuild(cluster, faults)
    random_reads(cluster, keys, value_bytes)
    cluster.stop()
    for node in range(cluster.nodes):
        shutil.rmtree(configuration.node(node).data_dir)
    seconds = seconds_of(cluster, "restore", str(backup)) + seconds_of(cluster, "start", "--detach")
    yield f"{seconds:,.1f}"
    random_reads(cluster, keys, value_bytes)


def main() -> int:
    parser = plain_parser(__doc__)
    parser.add_argument("--gigabytes", type=float, nargs="+", default=[0.5], metavar="N")
    parser.add_argument("--value-bytes", type=int, default=1_000)
    parser.add_argument("--rounds", type=int, default=5, help="the number of restarts of each kind")
    arguments = parser.parse_args()
    if not 0 < arguments.value_bytes <= limits.VALUE_BYTES_MAX or min(*arguments.gigabytes, arguments.rounds) <= 0:
        parser.error("sizes and rounds must be positive, and a value has at most 1 MiB")
    rows, faults = [], list[str]()
    for gigabytes in arguments.gigabytes:
        keys = max(1, round(gigabytes * 1e9 / (len(key_of(0)) + arguments.value_bytes)))
        row = [f"{gigabytes:g}"]
        with LocalCluster(3) as cluster:
            figures = measure(cluster, keys, arguments.value_bytes, arguments.rounds, faults)
            for name, figure in zip((*COLUMNS[1:], *RECOVERY_COLUMNS[1:]), figures, strict=True):
                print(f"{gigabytes:g} GB, {name}: {figure}", flush=True)
                row.append(figure)
        rows.append(row)
    print(tables.table(COLUMNS, [row[: len(COLUMNS)] for row in rows]), end="\n\n")
    print(tables.table(RECOVERY_COLUMNS, [[row[0], *row[len(COLUMNS) :]] for row in rows]))
    return results.report(results.CampaignResult({}, faults))
