"""Small programs that use third-party software. They run in `.venv/software`, and cannot import VaultDB.

Each has a working directory of its own, connects to the URL in the variable REDIS_URL, and defines one or both of
these groups of functions:

    produce()      submits the orders, trades or jobs of each of the `batches`, and waits until they are complete
    consume()      runs a worker or a subscriber, if the software has one
    audit(count)   reads the results in a new process, after the others have been killed

    schedule(count)   adds delayed jobs that are due at once, whose sizes are taken in turn from the variable JOB_BYTES
    work_off()        runs a worker with the library's default settings

bullmq.cjs is such a program for Node.js.
"""

from __future__ import annotations

import os
import secrets
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path

Audit = dict[str, tuple[Sequence[int | str], Sequence[int | str]]]
"""The expected and the found items, by their description."""
SOCKET_TIMEOUT_S = 40
"""This exceeds the learner's `api.request_timeout_ms`, so that a client never gives up or retries before the node."""
POLL_S = 0.02


def batches() -> Iterator[range]:
    """Yield the numbers to submit, up to each total on standard input. Record the total when the caller continues."""
    start = 0
    for stop in map(int, sys.stdin):
        yield range(start, stop)
        record("completed", stop)
        start = stop


def size_of(number: int) -> int:
    sizes = os.environ["JOB_BYTES"].split(",")
    return int(sizes[number % len(sizes)])


def payload_of(number: int) -> str:
    return secrets.token_hex(size_of(number) // 2)


def backlog_job(number: int, payload: str | bytes) -> None:
    if len(payload) != size_of(number):
        raise ValueError(f"job {number} has {len(payload)} bytes")
    record("runs", number)


def record(journal: str, number: int) -> None:
    """Append a number to a file, which is evidence that does not depend on the store."""
    with open(journal, "a", encoding="ascii") as file:
        file.write(f"{number}\n")


def recorded(journal: str | Path) -> list[int]:
    path = Path(journal)
    return [int(line) for line in path.read_text(encoding="ascii").split("\n")[:-1]] if path.exists() else []
