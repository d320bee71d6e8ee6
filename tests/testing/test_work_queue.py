"""Tests examples/work_queue.py against its description in docs/developing/recipes.md, on an in-memory node."""

from __future__ import annotations

import threading
from typing import Any

import pytest

from examples import work_queue
from tests.processes import PATIENCE_S, wait_until
from vaultdb import Client
from vaultdb.client import TEXT
from vaultdb.errors import Undecided
from vaultdb.testing import MemoryNode

JOBS = [f"{number:02}" for number in range(20)]


class Stopped(Exception):
    """Raised by a job to stop its worker."""


def client_of(node: MemoryNode) -> Client[str]:
    return Client(node.address, codec=TEXT)


def test_each_job_is_done_by_one_worker(node: MemoryNode) -> None:
    """Some jobs are added before the workers start, and others while the workers are waiting."""
    client = client_of(node)
    done: list[tuple[str, str]] = []

    def do(name: str, text: str) -> None:
        if name == "end":
            raise Stopped
        done.append((name, text))

    def work(worker: str) -> None:
        with pytest.raises(Stopped):
            work_queue.work(client_of(node), "q", worker, do)

    for name in JOBS[:10]:
        work_queue.add(client, "q", name, f"text {name}")
    workers = [threading.Thread(target=work, args=(worker,)) for worker in ("ann", "bob", "cay")]
    for worker in workers:
        worker.start()
    wait_until(lambda: not list(client.scan("queue/")), "the first jobs are done")
    for name in JOBS[10:]:
        work_queue.add(client, "q", name, f"text {name}")
    wait_until(lambda: not list(client.scan("queue/")), "all jobs are done")
    assert sorted(done) == [(name, f"text {name}") for name in JOBS]
    work_queue.add(client, "q", "end", "")  # this job stops one worker, then returns to the queue for the next
    for worker in workers:
        worker.join(PATIENCE_S)
        assert not worker.is_alive()
    assert [entry.key for entry in client.scan("queue/")] == ["queue/q/jobs/end"]


def test_the_job_of_a_dead_worker_goes_to_another(node: MemoryNode) -> None:
    """If the first worker resumes, it must remove neither the job nor the second worker's claim."""
    client = client_of(node)
    work_queue.add(client, "q", "report", "")
    began, resume = threading.Event(), threading.Event()

    def begin(_name: str, _text: str) -> None:
        began.set()
        resume.wait(PATIENCE_S)

    def stall_worker() -> None:
        with client.lease(600) as lease:
            work_queue.do_next(client, "q", "ann", begin, lease)

    silent = threading.Thread(target=stall_worker)
    silent.start()
    assert began.wait(PATIENCE_S)
    with client.lease(6_000) as lease:
        assert not work_queue.do_next(client, "q", "bob", lambda *_: None, lease)
        node.advance(600)

        def outlive(_name: str, _text: str) -> None:
            resume.set()
            silent.join(PATIENCE_S)
            assert client.get("queue/q/claims/report") == "bob"

        assert work_queue.do_next(client, "q", "bob", outlive, lease)
    assert not list(client.scan("queue/"))


def test_a_job_that_was_done_and_added_again_is_another_job(node: MemoryNode, monkeypatch: pytest.MonkeyPatch) -> None:
    """This holds even for a worker that read the old job and is late in claiming it."""
    ann, bob = client_of(node), client_of(node)
    done: list[str] = []

    def do(_name: str, text: str) -> None:
        done.append(text)

    with bob.lease(600) as lease:

        def late(*compared: Any, **operations: Any) -> Any:
            monkeypatch.undo()
            assert work_queue.do_next(bob, "q", "bob", do, lease)
            work_queue.add(bob, "q", "report", "new")
            return ann.txn(*compared, **operations)

        work_queue.add(ann, "q", "report", "old")
        monkeypatch.setattr(ann, "txn", late)
        assert not work_queue.do_next(ann, "q", "ann", do, lease)
        assert work_queue.do_next(ann, "q", "ann", do, lease)
    assert done == ["old", "new"]


def test_a_worker_without_a_job_writes_nothing(node: MemoryNode) -> None:
    """Otherwise, each poll of a long queue would cost one write for every job in progress."""
    client = client_of(node)
    work_queue.add(client, "q", "report", "")

    with client.lease(600) as lease:

        def check_no_write(_name: str, _text: str) -> None:
            node.lose_next_write(done=False)  # any write would now raise Undecided
            assert not work_queue.do_next(client, "q", "bob", lambda *_: None, lease)
            with pytest.raises(Undecided):
                client.put("a", "")

        assert work_queue.do_next(client, "q", "ann", check_no_write, lease)
