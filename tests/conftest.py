"""Shared setup for all tests, and the rules for writing one.

- Mark a test `long` if it needs root or a system package, or if it costs more than a few seconds of processor time, as
  starting a cluster of its own does. `make test` runs all the others. `_RELEASE_TESTS` lists the long tests that only
  `make test-release` runs, unless they have the marker `ci`. A case that only repeats a long one, with another
  seed or transport, may get the marker `release` too, or let the commit decide with `rotating` (rotation.py).
- Mark the parameters that only repeat a check, such as seeds, with `repeats` (repetitions.py). If a test repeats in a
  loop, multiply the count by the fixture `effort`. `make test` then runs a part, and `make test-long` the full amount.
- Tests run in parallel and on busy machines. Wait for a condition (`processes.wait_until`), not for a fixed time, and
  do not assert how long something takes. If something must not expire early, give it a timeout that no test reaches.
- A failed test is not retried. If a test needs a real TTL, it may use `patient.with_enough_time`, and its docstring
  says why. The list `TIMING_TESTS` names the tests of redis-py that are retried.
- A busy machine may cause an election at any moment. A test that cannot tolerate one must wait until the cluster is
  stable.
- This project's programs are forked from a server that has imported them (fork_server.py). See `cold_start`.
- `tracemalloc` counts all threads of a process, so measure memory in `fresh_process`.
- Every worker must collect the same tests in the same order, or the run fails. Take cases from lists, not sets.
"""

from __future__ import annotations

import contextlib
import gc
import importlib
import inspect
import math
import multiprocessing
import os
import re
import signal
import subprocess
from collections.abc import Generator, Iterator
from concurrent.futures import Executor, ProcessPoolExecutor
from operator import itemgetter
from pathlib import Path
from typing import Any

import hypothesis
import pytest
from xdist.scheduler import LoadFileScheduling

from tests import fork_server, time_slices
from tests.released.releases import RELEASES
from tests.repetitions import repetitions
from tests.rotation import pin_rotation
from vaultdb.config import LoggingSettings, load
from vaultdb.runtime import logs
from vaultdb.supervisor.ownership import make_private_dir

_LONG_FIXTURES = {"browser", "valkey_port"}
"""Fixtures that need a program which only `make tools` installs."""
_RELEASE_FIXTURES = {"valkey_port", "s3"}
_RELEASE_TESTS = (
    # Packages, images, the compiled build and the lowest versions.
    "tests/packaging/",
    # Third-party servers and libraries.
    "tests/api/http/test_flask_libraries.py",
    "tests/api/resp/test_libraries.py",
    "tests/api/resp/test_redis_py_suite.py",
    "tests/api/resp/test_import.py",
    "tests/documentation/test_languages.py",
    "tests/system/test_proxies.py",
    # The campaigns and their tools.
    "tests/bench/",
    "tests/fuzzing/",
    "tests/simulation/",
    *(
        f"tests/system/test_{name}.py"
        for name in (
            "alerting", "byte_flips", "disk_faults", "leader_faults", "nemesis", "operations", "power_cut",
            "process_kills", "two_lost_volumes",
        )
    ),
)  # fmt: skip
"""The long tests in these folders and files, and those with one of `_RELEASE_FIXTURES`, get the marker `release`."""
_RELEASE_FRONTENDS = ("service", "tls")
"""The front ends over which only `make test-release` repeats the tests of the HTTP API."""
_PROGRAM_TESTS = tuple(f"tests/released/test_{name}.py" for name in ("http", "pages", "programs", "rolling_upgrade"))
"""In these files, the releases between the oldest and the newest wait for `make test-release`. The data of all releases
is always tested.
"""
_CHUNK_SIZES = (
    "kv.state.overlay.READ_KEYS",
    "kv.execution.transactions.READ_KEYS",
    "kv.execution.transactions._RANGE_STEP_KEYS_MAX",
    "kv.state.write_buffer._INSORT_MAX",
    "kv.state.write_buffer._READ_AHEAD_MAX",
    "limits.STEP_ROWS",
    "storage.db.cached_store.KEYS_AT_ONCE",
)
_WAITING_SHARE = 0.8
"""The files that wait for real processes are spread over this first part of the queue."""
_SHARING_FOLDERS = ("tests/api/resp/", "tests/client/")
_QUICK_EFFORT = 0.2
_LONG_FILE = re.compile(rb"\npytestmark = \[?\s*(pytest\.mark\.system,\s*)?pytest\.mark\.long[],\n]")

# By default, the collector runs after every 700 allocations, which takes a noticeable part of the tests' time.
gc.set_threshold(20_000)
# A fork must not collect the garbage of earlier tests: closing a RocksDB waits for threads that a fork does not have.
os.register_at_fork(after_in_child=gc.freeze)

if hasattr(os, "pidfd_open"):  # The fork server needs it, but some builds of Python lack it.
    subprocess.Popen = fork_server.Popen  # type: ignore[misc, assignment]

# By default, Hypothesis fails an example that takes 200 ms, as any may on a busy machine.
hypothesis.settings.register_profile("patient", deadline=None, suppress_health_check=[hypothesis.HealthCheck.too_slow])
hypothesis.settings.load_profile("patient")


def pytest_configure() -> None:
    """Replace ignored signals with handlers that do nothing, so that the programs that tests start still receive them.

    A shell may ignore these signals in background jobs. Unlike SIG_IGN, a handler is not inherited by a new program.
    """
    for number in (signal.SIGINT, signal.SIGHUP):
        if signal.getsignal(number) == signal.SIG_IGN:
            signal.signal(number, lambda *_: None)


@pytest.hookimpl(tryfirst=True)
def pytest_sessionstart() -> None:
    """Determine the rotating cases before the workers start."""
    pin_rotation()


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    if "release" in config.option.markexpr:
        terminalreporter.write_line(f"To select the same cases again, set ROTATION={pin_rotation()}")


@pytest.hookimpl(wrapper=True)
def pytest_collection(session: pytest.Session) -> Generator[None, object, object]:
    """Hide the modules and the collected tests from the garbage collector, which would scan them again and again."""
    gc.disable()
    try:
        if hasattr(session.config, "workerinput") and session.config.args == ["tests"]:
            _compile_share(session.config)
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Save the quick run from importing the files in which all tests are long. None leaves the decision to pytest."""
    is_candidate = config.option.markexpr == "not long" and collection_path.match("test_*.py")
    return True if is_candidate and _LONG_FILE.search(collection_path.read_bytes()) else None


def _compile_share(config: pytest.Config) -> None:
    """Import this worker's share of the test modules, so that the other workers find them in the bytecode cache.

    In a new checkout, every worker would otherwise spend 20 seconds on rewriting the assertions of all modules.
    """
    root, worker = config.rootpath, int(os.environ["PYTEST_XDIST_WORKER"].removeprefix("gw"))
    paths = sorted(path for path in root.glob("tests/**/test_*.py") if not pytest_ignore_collect(path, config))
    for path in paths[worker :: int(os.environ["PYTEST_XDIST_WORKER_COUNT"])]:
        with contextlib.suppress(Exception):  # the collection imports it again, and reports the error
            importlib.import_module(".".join(path.relative_to(root).with_suffix("").parts))


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> Generator[None, None, None]:
    """Add the markers `long` and `release`, and order the tests that `-m` has selected.

    Without a path or `-m`, pytest selects what `make test` runs.
    """
    if config.args_source is not pytest.Config.ArgsSource.ARGS and not config.option.markexpr:
        config.option.markexpr = "not long"
    root = str(config.rootpath)
    for item in items:
        if root in item.nodeid:
            raise pytest.UsageError(f"{item.nodeid}: a test's name must be the same in every checkout, so give `ids`")
        fixtures = set(getattr(item, "fixturenames", ()))
        if fixtures & _LONG_FIXTURES:
            item.add_marker("long")
        is_listed = item.nodeid.startswith(_RELEASE_TESTS) and not item.get_closest_marker("ci")
        if item.get_closest_marker("long") and (fixtures & _RELEASE_FIXTURES or is_listed or _is_variant(item)):
            item.add_marker("release")
    # These come after `release`, so that `make test-long` runs them in every folder.
    full = [item for item in items if hasattr(item, "callspec") and item.callspec.params.get("effort") == 1]
    for item in (*full, *repetitions(items)):
        if not item.get_closest_marker("long"):
            item.add_marker("long")
            item.add_marker("repetition")
    yield
    items[:] = _scheduled(items)


def _is_variant(item: pytest.Item) -> bool:
    """Return whether a case only repeats another one over a further front end, or with a further release."""
    parameters = item.callspec.params if hasattr(item, "callspec") else {}
    if item.nodeid.startswith(_PROGRAM_TESTS):
        return parameters.get("release") in RELEASES[1:-1]
    return parameters.get("frontend") in _RELEASE_FRONTENDS


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """Run a quick test that uses `effort` twice. Property tests use it without asking, except for methods,
    which Hypothesis refuses to run on two instances.
    """
    test = metafunc.definition
    if not test.get_closest_marker("long") and _LONG_FIXTURES.isdisjoint(metafunc.fixturenames):
        is_property_test = metafunc.cls is None and hypothesis.is_hypothesis_test(metafunc.function)
        if is_property_test or "effort" in inspect.signature(metafunc.function).parameters:
            metafunc.parametrize("effort", [_QUICK_EFFORT, 1], ids=["quick", "full"], indirect=True)


def pytest_runtest_teardown() -> None:
    """Collect the test's recent garbage, so that its finalizers do not warn or log during another test."""
    gc.collect(0)


class _QuickScheduling(LoadFileScheduling):  # type: ignore[misc]
    """Gives each of `_SHARING_FOLDERS` to one worker, so that its node starts once instead of once per file."""

    def _split_scope(self, nodeid: str) -> str:
        return next(filter(nodeid.startswith, _SHARING_FOLDERS), nodeid.partition("::")[0])


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config: pytest.Config, log: Any) -> _QuickScheduling | None:
    is_quick_run = config.option.dist == "loadfile" and config.option.markexpr == "not long"
    return _QuickScheduling(config, log) if is_quick_run else None


def _scheduled(items: list[pytest.Item]) -> list[pytest.Item]:
    """Return the tests in the order that keeps the processors busiest. Workers take one file at a time.

    Files that mostly wait for real processes alternate with files that compute. Of each kind, those that probably take
    longest come first, so that short ones fill the end.
    """
    files: dict[Path, list[pytest.Item]] = {}
    for item in items:
        files.setdefault(item.path, []).append(item)
    waiting: list[list[pytest.Item]] = []
    computing: list[list[pytest.Item]] = []
    for tests in sorted(files.values(), key=_expected_length, reverse=True):
        (waiting if any(test.get_closest_marker("system") for test in tests) else computing).append(tests)
    placed = [(number / len(waiting) * _WAITING_SHARE, tests) for number, tests in enumerate(waiting)]
    placed += [(number / len(computing), tests) for number, tests in enumerate(computing)]
    return [test for _, tests in sorted(placed, key=itemgetter(0)) for test in tests]


def _expected_length(tests: list[pytest.Item]) -> tuple[bool, int]:
    """Rank a file by whether it asks for more than the usual timeout, and then by its number of tests."""
    timeout = tests[0].get_closest_marker("timeout")
    return timeout is not None and timeout.args[0] > float(tests[0].config.getini("timeout")), len(tests)


@pytest.fixture(scope="session", autouse=True)
def _private_runtime_dir() -> None:
    """Create the private parent of this user's cluster runtime directories.

    A cluster refuses to use that directory if others can access it. On a fresh machine, a plain `mkdir` in some test
    would otherwise create it with such permissions.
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


@pytest.fixture(scope="session", autouse=True)
def _counted_time_slices() -> Iterator[None]:
    """Give the time slices in this process a fixed number of steps, so that a busy machine does not change them."""
    with pytest.MonkeyPatch.context() as patch:
        time_slices.expire_after(patch, 100)
        yield


@pytest.fixture(autouse=True)
def _quiet_logs() -> None:
    """Log only warnings and errors, so that the output of a failing test is relevant to the failure."""
    logs.configure(LoggingSettings(level="warning", format="console"))


@pytest.fixture(autouse=True)
def effort(request: pytest.FixtureRequest) -> Iterator[float]:
    """The share of its repetitions that a test makes. It is applied to the examples of a property test."""
    share = getattr(request, "param", 1)
    with pytest.MonkeyPatch.context() as patch:
        if share < 1 and hypothesis.is_hypothesis_test(request.function):
            full = request.function._hypothesis_internal_use_settings
            reduced = hypothesis.settings(full, max_examples=math.ceil(full.max_examples * share))
            patch.setattr(request.function, "_hypothesis_internal_use_settings", reduced)
        yield share


@pytest.fixture(autouse=True)
def _tiny_chunks(request: pytest.FixtureRequest) -> Iterator[None]:
    """Run property tests with tiny chunks, because their few keys would never reach the end of a real one."""
    with pytest.MonkeyPatch.context() as patch:
        if hypothesis.is_hypothesis_test(request.function) or hasattr(request.module, "RuleBasedStateMachine"):
            for name in _CHUNK_SIZES:
                patch.setattr(f"vaultdb.{name}", 2)
        yield
