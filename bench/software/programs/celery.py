"""Celery runs each job once, in a worker with two processes, and keeps its result."""

from __future__ import annotations

import os

from celery import Celery

from bench.software.programs import Audit, backlog_job, batches, payload_of, record, recorded

app = Celery("desk", broker=os.environ["REDIS_URL"], backend=os.environ["REDIS_URL"])


def job(number: int) -> int:
    record("runs", number)
    return number


task, backlog_task = app.task(job), app.task(backlog_job)


def produce() -> None:
    for batch in batches():
        for result in [task.apply_async((number,), task_id=f"job-{number}") for number in batch]:
            result.get()


def consume() -> None:
    app.conf.task_acks_late = True
    work_off()


def schedule(count: int) -> None:
    for number in range(count):
        backlog_task.apply_async((number, payload_of(number)), countdown=0.001)


def work_off() -> None:
    app.worker_main(["--quiet", "worker", "--concurrency=2", "--hostname=worker@localhost"])


def audit(count: int) -> Audit:
    numbers = list(range(count))
    results = [app.AsyncResult(f"job-{number}") for number in numbers]
    return {
        "runs": (numbers, sorted(recorded("runs"))),
        "results": (numbers, [result.result for result in results if result.successful()]),
    }
