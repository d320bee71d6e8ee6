"""The clients and the archiver that keep running while the nodes of a cluster are replaced."""

import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

from tests.api.resp.wire import Wire
from tests.processes import wait_until
from tests.system.test_archive import report_of, wait_for_report
from vaultdb.runtime.clock import NS_PER_S, monotonic_ns

_STEPS_PER_S = 30


def ask(cluster, node, *requests):
    with closing(Wire(cluster.ports(node)["native"])) as wire:
        return wire.ask_all(requests)


class Load:
    """Repeats each step on each node, in a thread of its own. A step is called with the number of its node.

    A step that fails is never repeated, and fails the test.
    """

    def __init__(self, cluster, *steps):
        self._locks = {(node, step): threading.Lock() for node in range(cluster.nodes) for step in steps}
        self._rounds = dict.fromkeys(self._locks, 0)
        self._paused = ()
        self._stop = threading.Event()
        self._awaited = threading.Event()

    def __enter__(self):
        self._stop.clear()
        self._pool = ThreadPoolExecutor(len(self._locks))
        self._workers = [self._pool.submit(self._work, node, step) for node, step in self._locks]
        return self

    def __exit__(self, *_):
        self.stop()

    def stop(self):
        self._stop.set()
        self._pool.shutdown()
        for worker in self._workers:
            worker.result()

    @contextmanager
    def paused(self, *nodes):
        """Let the steps on these nodes finish, and begin no others there until the block ends."""
        self._paused = nodes
        for (node, _), lock in self._locks.items():
            if node in nodes:
                with lock:
                    pass
        yield
        self._paused = ()

    def wait_for_progress(self):
        before = dict(self._rounds)

        def has_progressed():
            for worker in self._workers:
                if worker.done():
                    worker.result()
            return all(self._rounds[one] > rounds + 1 for one, rounds in before.items())

        self._awaited.set()
        wait_until(has_progressed, "every step is repeated on every node")
        self._awaited.clear()

    def _work(self, node, step):
        while not self._stop.wait(len(self._locks) / _STEPS_PER_S):
            begun_ns = monotonic_ns()
            with self._locks[node, step]:
                if node not in self._paused:
                    step(node)
                    self._rounds[node, step] += 1
            # On a busy machine, the load must leave some processor time for the node that is starting.
            self._awaited.wait(min(2 * (monotonic_ns() - begun_ns) / NS_PER_S, 5))


@contextmanager
def archiving(cluster, program, archive):
    options = "--config", str(cluster.config_path), "--set", f"backup.archive={archive}"
    with subprocess.Popen([sys.executable, str(program / "launcher.py"), "archive", *options]) as archiver:
        try:
            yield
            wait_for_report(cluster, "index", cluster.full_status(cluster.leader())["commit_index"])
            assert not report_of(cluster).get("gap_ms")
        finally:
            archiver.terminate()
    assert archiver.returncode == 0
