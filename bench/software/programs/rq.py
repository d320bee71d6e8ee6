"""RQ runs each job once, in a worker that forks for each job, and keeps its result."""

from __future__ import annotations

import os
import time
from datetime import UTC, datetime

import redis
from rq import Queue, Worker

from bench.software.programs import POLL_S, SOCKET_TIMEOUT_S, Audit, backlog_job, batches, record, recorded, size_of

queue = Queue(connection=redis.Redis.from_url(os.environ["REDIS_URL"], socket_timeout=SOCKET_TIMEOUT_S))


def job(number: int) -> int:
    record("runs", number)
    return number


def produce() -> None:
    for batch in batches():
        for one in [queue.enqueue(job, number, job_id=f"job-{number}", result_ttl=86_400) for number in batch]:
            while not one.is_finished:
                time.sleep(POLL_S)


def consume() -> None:
    Worker([queue], connection=queue.connection).work(logging_level="WARNING")


def schedule(count: int) -> None:
    for start in range(0, count, 50):
        with queue.connection.pipeline() as pipeline:
            for number in range(start, min(start + 50, count)):
                payload = os.urandom(size_of(number))  # RQ would compress text.
                queue.enqueue_at(datetime.now(UTC), backlog_job, number, payload, pipeline=pipeline)
            pipeline.execute()


def work_off() -> None:
    Worker([queue], connection=queue.connection).work(with_scheduler=True, logging_level="WARNING")


def audit(count: int) -> Audit:
    numbers = list(range(count))
    ids = [f"job-{number}" for number in numbers]
    jobs = filter(None, map(queue.fetch_job, ids))
    return {
        "runs": (numbers, sorted(recorded("runs"))),
        "results": (numbers, [result.return_value for one in jobs for result in one.results()]),
        "finished jobs": (sorted(ids), sorted(queue.finished_job_registry.get_job_ids())),
        "waiting or failed jobs": ([], queue.job_ids + queue.failed_job_registry.get_job_ids()),
    }
