"""Has RQ, Celery, Dramatiq and BullMQ each work off a backlog of due jobs, while the leader is killed.

    python -m bench software-backlog [--programs rq bullmq] [--jobs 20000] [--kilobytes 25]

The jobs are scheduled while no worker runs. Most have 2 kB of arguments, and one in fifty has 100 kB. By default, a
backlog fills the library's largest batch at least three times. The workers use a learner (cluster.py), and keep their
library's settings, except for the socket timeout. The leader is killed when the first job has run, so that the next
batch is usually in flight, and it returns when half of the jobs have run.

The exit status is 0 only if every job has run, no program has logged an error, no command was refused at a limit, and
all nodes have the same state. `make release-tools` installs the programs.
"""

from __future__ import annotations

import re
import time
from collections.abc import Mapping, Sequence

from bench.harness import results
from bench.harness.isolation import SKIPPED
from bench.harness.results import CampaignResult
from bench.software.applications import Application, ApplicationFailed, missing_requirement
from bench.software.cluster import LEARNER, LearnerCluster

BACKLOGS = {"rq": 3_000, "celery": 500, "dramatiq": 12_000, "bullmq": 3_000}
"""The default numbers of jobs. docs/developing/queues.md lists each library's largest batch."""
JOB_BYTES = (*[2_000] * 49, 100_000)
_WORKERS = {"rq": 3}
"""The number of times that a worker is started, if it runs only one job at a time."""
_LOST_LOCK = re.compile("Missing lock for job|could not renew lock")
"""On an overloaded machine, the batches can outlast BullMQ's lock on a job. BullMQ then runs that job again."""
_SETTLING_MS = 620_000
"""RQ's results expire 500 s after their jobs. Until then, the nodes may never be found at the same log index."""


def with_backlog(name: str, url: str, job_bytes: Sequence[int] = JOB_BYTES) -> Application:
    """Return an application whose jobs take their sizes from `job_bytes` in turn."""
    return Application(name, url, {"JOB_BYTES": ",".join(map(str, job_bytes))})


def _work_off(cluster: LearnerCluster, application: Application, jobs: int) -> dict[str, float]:
    """Return the figures of one program. Raises ApplicationFailed or TimeoutError."""
    application.schedule(jobs)
    leader, began = cluster.leader_of_all(), time.monotonic()
    for _ in range(_WORKERS.get(application.name, 1)):
        application.start_worker()
    application.wait_for_runs(1)
    with cluster.killed(leader):
        application.wait_for_runs(jobs // 2)
    runs = application.wait_for_runs(jobs)
    return {"jobs": jobs, "repeated_runs": runs - jobs, "seconds": time.monotonic() - began}


def campaign(backlogs: Mapping[str, int], job_bytes: Sequence[int], seed: int) -> CampaignResult:
    figures: dict[str, float] = {}
    violations: list[str] = []
    with LearnerCluster(is_relayed=False, is_secure=False) as cluster:
        for database, (name, jobs) in enumerate(backlogs.items(), 3):
            with with_backlog(name, f"redis://127.0.0.1:{cluster.redis_port}/{database}", job_bytes) as application:
                try:
                    found = _work_off(cluster, application, jobs)
                except (ApplicationFailed, TimeoutError) as error:
                    return CampaignResult(figures, [*violations, str(error)], seed)
                violations += [error for error in application.errors() if not _LOST_LOCK.search(error)]
            figures |= {f"{name}_{figure}": value for figure, value in found.items()}
            print(f"{name}: {jobs:,} jobs have run in {found['seconds']:.0f} s", flush=True)
        refused = cluster.full_status(LEARNER)["api"]["redis"].get("unsupported", ())
        violations += [f"the learner has refused {one['command']}" for one in refused]
        violations += cluster.differing_states(within_ms=_SETTLING_MS)
    return CampaignResult(figures, violations, seed)


def main() -> int:
    parser = results.parser(__doc__)
    parser.add_argument("--programs", nargs="+", choices=BACKLOGS, default=list(BACKLOGS))
    parser.add_argument("--jobs", type=int, help="the backlog of each program")
    parser.add_argument("--kilobytes", type=int, help="give all jobs this size")
    options = results.parse(parser)
    if any(number is not None and number < 1 for number in (options.jobs, options.kilobytes)):
        parser.error("--jobs and --kilobytes must be positive")
    if reason := missing_requirement("node"):
        print(f"SKIPPED, NOT TESTED: {reason}")
        return SKIPPED
    backlogs = {name: options.jobs or BACKLOGS[name] for name in options.programs}
    job_bytes = [1_000 * options.kilobytes] if options.kilobytes else JOB_BYTES
    return results.report(campaign(backlogs, job_bytes, options.seed), options.json)
