"""Measures the rates of four job queues with the default `api.json_hash_bytes_max`, and with 8192.

    python -m bench software-queues [--programs celery dramatiq] [--rounds 1]

A round schedules jobs with 2 kB of arguments while no worker runs, and then works them off. Its time includes both
steps, and the start of the programs. They use a learner beside three voters. Each figure is the median of the rounds.
`make release-tools` installs the programs.
"""

from __future__ import annotations

import statistics
import time
from collections.abc import Sequence

import redis

from bench.harness import tables
from bench.harness.isolation import SKIPPED
from bench.harness.results import plain_parser
from bench.software.applications import ApplicationFailed, missing_requirement
from bench.software.backlog import with_backlog
from bench.software.cluster import LearnerCluster

COLUMNS = ("queue", "jobs", "jobs per second, default", "jobs per second, 8192", "ratio")
_QUEUES = {"celery": ("Celery", 250), "dramatiq": ("Dramatiq", 250), "rq": ("RQ", 60), "bullmq": ("BullMQ", 250)}
"""The name of each queue, and its number of jobs. With many more, a hash would become a collection by default too."""
_JOB_BYTES = 2_000


def _per_s(url: str, program: str) -> float:
    _, jobs = _QUEUES[program]
    with redis.Redis.from_url(url, socket_timeout=60) as store:
        store.flushdb()
    with with_backlog(program, url, [_JOB_BYTES]) as application:
        began = time.monotonic()
        application.schedule(jobs)
        application.start_worker()
        application.wait_for_runs(jobs)
        if errors := application.errors():
            raise ApplicationFailed("\n".join(errors))
        seconds = time.monotonic() - began
    print(f"{program}: {jobs} jobs have run in {seconds:.0f} s", flush=True)
    return jobs / seconds


def _rates(settings: dict[str, str], programs: Sequence[str], rounds: int) -> list[float]:
    with LearnerCluster(is_relayed=False, is_secure=False, settings=settings) as cluster:
        url = f"redis://127.0.0.1:{cluster.redis_port}/3"
        return [statistics.median([_per_s(url, program) for _ in range(rounds)]) for program in programs]


def main() -> int:
    parser = plain_parser(__doc__)
    parser.add_argument("--programs", nargs="+", choices=_QUEUES, default=list(_QUEUES))
    parser.add_argument("--rounds", type=int, default=1)
    options = parser.parse_args()
    if options.rounds < 1:
        parser.error("there must be at least one round")
    if reason := missing_requirement("node"):
        print(f"SKIPPED, NOT TESTED: {reason}")
        return SKIPPED
    # The programs compile their modules when they first start, which must not count against the default.
    lowered = _rates({"api.json_hash_bytes_max": "8192"}, options.programs, options.rounds)
    default = _rates({}, options.programs, options.rounds)
    print(tables.table(COLUMNS))
    for program, before, after in zip(options.programs, default, lowered, strict=True):
        print(tables.row([*_QUEUES[program], f"{before:.1f}", f"{after:.1f}", f"{after / before:.2f}"]))
    return 0
