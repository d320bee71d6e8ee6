"""Checks the load generator of `make bench` against h2load, an independent one.

    python -m bench h2load [--seconds 3] [--rounds 3]

The two take turns at sending linearizable reads of one key to five nodes of VaultDB and of etcd. Each node has 13 reads
in flight: on separate HTTP connections for VaultDB, and on one gRPC connection for etcd. A ratio well below 1 means
that `make bench` understates the throughput of that system.
"""

from __future__ import annotations

import argparse
import re
import shutil
import statistics
import subprocess
import tempfile
from contextlib import ExitStack
from pathlib import Path

from bench.harness.tables import table
from bench.load import grpc
from bench.load.dialects import key_of, value_of
from bench.load.player import RequestTape, TapeRequest, compile_player, play_once
from bench.perf.ycsb.main import ROUND_S
from bench.perf.ycsb.systems import SystemUnderTest, etcd, vaultdb

COLUMNS = ("system", "our generator (reads/s)", "h2load (reads/s)", "ratio")
_PER_NODE = 13
_KEY = key_of(0)


def parse_rate(report: str) -> float:
    """Return the requests per second from h2load's report. Raises OSError unless the reads returned values."""
    found = re.search(r"([\d.]+) req/s.* (\d+) succeeded, 0 failed.*\((\d+)\) data", report, re.DOTALL)
    # A failed gRPC call also has the status 200, but it has no data.
    if found is None or not 0 < int(found[2]) * len(value_of(_KEY)) <= int(found[3]):
        raise OSError(f"the reads of h2load failed:\n{report}")
    return float(found[1])


def h2load(system: SystemUnderTest, directory: Path, seconds: float) -> float:
    """Return the reads per second of one h2load for each node. As in player.c, the first fifth is a warm-up."""
    command = ["h2load", f"--warm-up-time={seconds * 200:.0f}ms", f"--duration={seconds * 800:.0f}ms"]
    if system.program:
        path = f"/key/{_KEY}"
        command += ["--h1", f"--clients={_PER_NODE}"]
    else:
        path, body = "/etcdserverpb.KV/Range", directory / "body"
        body.write_bytes(grpc.body(grpc.field(1, _KEY.encode())))
        command += [f"--max-concurrent-streams={_PER_NODE}", f"--data={body}"]
        command += ["--header=content-type: application/grpc", "--header=te: trailers"]
    with ExitStack() as stack:
        urls = [f"http://127.0.0.1:{port}{path}" for port in system.ports["http"]]
        running = [stack.enter_context(subprocess.Popen([*command, url], stdout=subprocess.PIPE)) for url in urls]
        return sum(parse_rate(process.communicate()[0].decode()) for process in running)


def measure(system: SystemUnderTest, player: Path, seconds: float, rounds: int) -> list[str]:
    """Return the table row of one system. Raises OSError if a request fails."""
    dialect, ports = system.dialects["http"](), system.ports["http"]
    play_once(dialect.protocol, [dialect.write([_KEY])], ports, connections=1)
    reads = [TapeRequest(0, dialect.read(_KEY), dialect.expected(_KEY))] * _PER_NODE * len(ports)
    tape = RequestTape(player, dialect.protocol, reads, connections=len(reads))
    figures = []
    for _ in range(rounds):
        played, reference = tape.play(ports, seconds), h2load(system, player.parent, seconds)
        if played.faults:
            raise OSError(played.faults[0])
        figures.append((played.per_second, reference))
    ours, theirs = map(statistics.median, zip(*figures, strict=True))
    name = system.name if system.program else f"{system.name} {system.version}"
    return [name, f"{ours:,.0f}", f"{theirs:,.0f}", f"{ours / theirs:.2f}"]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=ROUND_S, help=f"of a round; default: {ROUND_S:g}")
    parser.add_argument("--rounds", type=int, default=3, help="default: 3")
    arguments = parser.parse_args()
    if arguments.rounds < 1 or arguments.seconds <= 0:
        parser.error("--rounds and --seconds must be positive")
    if not all(map(shutil.which, ("h2load", "etcd", "cc"))):
        parser.error("h2load, etcd and a C compiler are required (apt install nghttp2-client etcd-server gcc)")
    rows = []
    with tempfile.TemporaryDirectory(prefix="h2load") as directory:
        player = compile_player(Path(directory))
        for starting in (vaultdb(), etcd()):
            with starting as system:
                rows.append(measure(system, player, arguments.seconds, arguments.rounds))
    print(table(COLUMNS, rows))
    return 0
