"""Measures the throughput of third-party software on VaultDB, and on one Redis server that syncs every write.

    python -m bench software [--rounds 3] [--rows TEXT]

The programs use a learner beside three voters, and neither store has TLS. A round submits a burst to each store,
and ends when all of it is stored or has run. Each figure is the median of the rounds. Commits are entries of the Raft
log, which concurrent connections can share. Wrong results end the run. `make release-tools` installs the programs.
"""

from __future__ import annotations

import statistics
import time
from collections.abc import Mapping
from typing import NamedTuple

import redis

from bench.harness import tables
from bench.harness.isolation import SKIPPED
from bench.harness.results import plain_parser
from bench.perf.ycsb import systems
from bench.software.applications import Application, ApplicationFailed, missing_requirement
from bench.software.cluster import LEARNER, LearnerCluster

COLUMNS = ("work", "commits each", "per second", "Redis: per second", "ratio")
_WARM_UP = 4


class Row(NamedTuple):
    name: str
    program: str
    burst: int
    variables: Mapping[str, str] | None = None


ROWS = (
    Row("NautilusTrader orders", "nautilus", 50),
    Row("NautilusTrader orders, `buffer_interval_ms=10`", "nautilus", 300, {"BUFFER_INTERVAL_MS": "10"}),
    Row("cryptofeed trades", "cryptofeed", 5_000),
    Row("Celery jobs", "celery", 150),
    Row("RQ jobs", "rq", 40),
)


def _per_s(application: Application, count: int) -> float:
    began = time.monotonic()
    application.submit(count)
    application.wait()
    return count / (time.monotonic() - began)


def measure(cluster: LearnerCluster, redis_port: int, row: Row, rounds: int) -> list[str]:
    def commits() -> int:
        return int(cluster.full_status(LEARNER)["commit_index"])

    urls = [f"redis://127.0.0.1:{port}/0" for port in (cluster.redis_port, redis_port)]
    for url in urls:
        with redis.Redis.from_url(url, socket_timeout=60) as store:
            store.flushdb()
    figures = []
    with (
        Application(row.program, urls[0], row.variables) as ours,
        Application(row.program, urls[1], row.variables) as other,
    ):
        for application in (ours, other):
            application.start()
        for application in (ours, other):
            _per_s(application, _WARM_UP)
        for _ in range(rounds):
            before = commits()
            own_per_s = _per_s(ours, row.burst)
            figures.append(((commits() - before) / row.burst, own_per_s, _per_s(other, row.burst)))
        if violations := ours.audit():
            raise ApplicationFailed("\n".join(violations))
    each, own_per_s, other_per_s = map(statistics.median, zip(*figures, strict=True))
    return [row.name, f"{each:.2f}", f"{own_per_s:,.0f}", f"{other_per_s:,.0f}", f"{own_per_s / other_per_s:.2f}"]


def main() -> int:
    parser = plain_parser(__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--rows", default="", metavar="TEXT", help="only the rows whose name contains this text")
    options = parser.parse_args()
    rows = [row for row in ROWS if options.rows in row.name]
    if options.rounds < 1 or not rows:
        parser.error("there must be at least one round and one row")
    if reason := missing_requirement():
        print(f"SKIPPED, NOT TESTED: {reason}")
        return SKIPPED
    with LearnerCluster(is_relayed=False, is_secure=False) as cluster, systems.redis() as server:
        print(tables.table(COLUMNS))
        for row in rows:
            print(tables.row(measure(cluster, server.ports["redis"][0], row, options.rounds)), flush=True)
    return 0
