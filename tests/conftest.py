"""Shared set-up of all tests, and what to observe when you write one.

- Mark a test `long` if it takes more than about ten seconds and a quicker test checks the same promise.
- Tests run next to each other and on busy machines. Wait for a condition (`processes.wait_until`), not for a time, and
  do not judge how long something takes. If something must not end early, give it a time that no test reaches.
- A busy machine may cause an election at any moment. A test that cannot bear one has to wait until the cluster is calm.
- This project's programs are forked from a server that has imported them (fork_server.py). See `cold_start`.
- `tracemalloc` counts all threads of a process, so measure memory in `fresh_process`.
- Every process must collect the same tests in the same order (test_collection.py), so take cases from lists, not sets.
"""

from __future__ import annotations

import contextlib
import gc
import importlib
import multiprocessing
import os
import signal
import subprocess
from collections.abc import Generator, Iterator
from concurrent.futures import Executor, ProcessPoolExecutor
from pathlib import Path

import hypothesis
import pytest

from tests import fork_server
from vaultdb.config import LoggingSettings, load
from vaultdb.runtime import logs
from vaultdb.supervisor.ownership import make_private_dir

# A fork must not collect the garbage of earlier tests: closing a RocksDB waits for threads that a fork does not have.
os.register_at_fork(after_in_child=gc.freeze)

subprocess.Popen = fork_server.Popen  # type: ignore[misc, assignment]

# By default, Hypothesis fails an example that takes 200 ms, as any may on a busy machine.
hypothesis.settings.register_profile("patient", deadline=None, suppress_health_check=[hypothesis.HealthCheck.too_slow])
hypothesis.settings.load_profile("patient")


def pytest_configure() -> None:
    """Signals that are ignored here, as in the background of a shell, still reach the programs that tests start: a
    handler is not inherited, unlike SIG_IGN.
    """
    for number in (signal.SIGINT, signal.SIGHUP):
        if signal.getsignal(number) == signal.SIG_IGN:
            signal.signal(number, lambda *_: None)


@pytest.hookimpl(wrapper=True)
def pytest_collection(session: pytest.Session) -> Generator[None, object, object]:
    """Hide the modules and the collected tests from the garbage collector, which would scan them again and again."""
    gc.disable()
    try:
        if hasattr(session.config, "workerinput") and session.config.args == ["tests"]:
            _compile_share(session.config.rootpath)
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


def _compile_share(root: Path) -> None:
    """Import this worker's share of the test modules, so that the other workers find them in the bytecode cache.

    In a new checkout, every worker would otherwise spend 20 seconds on rewriting the assertions of all modules.
    """
    worker = int(os.environ["PYTEST_XDIST_WORKER"].removeprefix("gw"))
    for path in sorted(root.glob("tests/**/test_*.py"))[worker :: int(os.environ["PYTEST_XDIST_WORKER_COUNT"])]:
        with contextlib.suppress(Exception):  # the collection imports it again, and reports the error
            importlib.import_module(".".join(path.relative_to(root).with_suffix("").parts))


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """The longest first: the short ones then keep all workers busy until the end."""
    root = str(config.rootpath)
    if placed := [item.nodeid for item in items if root in item.nodeid]:
        raise pytest.UsageError(f"{placed[0]}: a test's name must be the same in every checkout, so give `ids`")
    items.sort(key=lambda item: [item.get_closest_marker(name) is None for name in ("long", "system")])


@pytest.fixture(scope="session", autouse=True)
def _private_runtime_dir() -> None:
    """In which every cluster of this user has its own. A cluster refuses one that is open to others, as a plain `mkdir`
    in some test would leave it on a machine where nothing ran before.
    """
    any_cluster = load(Path(__file__).parent.parent / "config" / "local.toml", environment={})
    os.close(make_private_dir(any_cluster.runtime_dir.parent, levels=0))


@pytest.fixture(scope="module")
def fresh_process() -> Iterator[Executor]:
    """Runs functions in a new interpreter, which shares no threads, garbage or namespaces with other tests."""
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as executor:
        yield executor


@pytest.fixture
def cold_start(monkeypatch: pytest.MonkeyPatch) -> None:
    """Start programs in a new interpreter, for tests of what they import or of what happens while they start."""
    monkeypatch.setattr(subprocess, "Popen", fork_server.RealPopen)


@pytest.fixture(autouse=True)
def _quiet_logs() -> None:
    """Warnings and errors only: what a failing test shows should be about the failure."""
    logs.configure(LoggingSettings(level="warning", format="console"))
