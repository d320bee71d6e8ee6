"""Celery runs each job once, in a worker with two processes, and keeps its result."""

from __future__ import annotations

import os

from celery import Celery

from bench.software.programs import Audit, batches, record, recorded

app = Celery("desk", broker=os.environ["REDIS_URL"], backend=os.environ["REDIS_URL"])
app.conf.task_acks_late = True


def job(number: int) -> int:
    record("runs", number)
    return number


task = app.task(job)


def produce() -> None:
    for batch in batches():
        for result in [task.apply_async((number,), task_id=f"job-{number}") for number in batch]:
            result.get()


def consume() -> None:
    app.worker_main(["--quiet", "worker", "--concurrency=2", "--hostname=worker@localhost"])


def audit(count: int) -> Audit:
    numbers = list(range(count))
    results = [app.AsyncResult(f"job-{number}") for number in numbers]
    return {
        "runs": (numbers, sorted(recorded("runs"))),
        "results": (numbers, [result.result for result in results if result.successful()]),
    }
