"""Starts the programs in programs/, gives them work, and checks their results."""

from __future__ import annotations

import contextlib
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Self

from bench.harness.cluster import ROOT, wait_until
from bench.software.programs import recorded
from vaultdb.runtime.clock import deadline_after_ms, ms_until, sleep_ms

PYTHON = Path(sys.prefix) / "software/bin/python"
_NODE_MODULES = Path(sys.prefix) / "typescript/node_modules"
_TIMEOUT_MS = 240_000
_POLL_MS = 100
_ERROR = re.compile(r"^.*(?:ERROR|CRITICAL|Error\b).*", re.MULTILINE)


class ApplicationFailed(Exception):
    """A program has exited, or has not completed its work."""


def missing_requirement(*programs: str) -> str | None:
    """Return the reason why the applications or one of `programs` cannot run on this machine, or None if all can."""
    missing = [program for program in (str(PYTHON), "setpriv", *programs) if shutil.which(program) is None]
    return f"{', '.join(missing)} not found; run `make release-tools`" if missing else None


def difference(expected: Sequence[int | str], found: Sequence[int | str]) -> str | None:
    """Describe how two sequences differ, or return None if they are equal."""
    kinds = {"missing": Counter(expected) - Counter(found), "extra": Counter(found) - Counter(expected)}
    parts = [f"{items.total()} {kind}, such as {next(iter(items))}" for kind, items in kinds.items() if items]
    return None if expected == found else "; ".join(parts) or "the order is wrong"


class Application:
    """The processes of one program. A `with` block kills them all on exit."""

    def __init__(self, name: str, url: str, variables: Mapping[str, str] | None = None) -> None:
        self.name = name
        self.submitted = 0
        self.directory = Path(tempfile.mkdtemp(prefix="vdb"))
        # The environment is not inherited, because variables such as CELERY_BROKER_URL would override the address.
        self._environment = {"PATH": os.environ["PATH"], "PYTHONPATH": str(ROOT), "REDIS_URL": url, **(variables or {})}
        self._environment["NODE_PATH"] = str(_NODE_MODULES)
        self._processes: list[subprocess.Popen[bytes]] = []

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._kill()
        shutil.rmtree(self.directory, ignore_errors=True)

    def start(self) -> None:
        """Start the producer, and the consumer if there is one."""
        self._producer = self._start("produce")
        if self.name != "cryptofeed":
            self._start("consume")

    def submit(self, count: int) -> None:
        """Ask for a further batch of orders, trades or jobs, and return at once."""
        self.submitted += count
        assert self._producer.stdin is not None
        with contextlib.suppress(BrokenPipeError):  # `wait` reports this.
            self._producer.stdin.write(b"%d\n" % self.submitted)

    def is_complete(self) -> bool:
        """Return whether all batches are complete. Raises ApplicationFailed if a process has exited."""
        self._check_processes()
        return self.submitted in recorded(self.directory / "completed")

    def wait(self) -> None:
        """Wait until all batches are complete. Raises ApplicationFailed."""
        try:
            wait_until(self.is_complete, "its work is complete", _TIMEOUT_MS)
        except TimeoutError as error:
            raise ApplicationFailed(self._failure(str(error))) from None

    def schedule(self, count: int) -> None:
        """Add a backlog of jobs, and wait until it is stored. Raises ApplicationFailed."""
        with self._start("schedule", str(count)) as process:
            try:
                if process.wait(_TIMEOUT_MS / 1_000 + count):
                    raise ApplicationFailed(self._failure("the jobs cannot be scheduled"))
            finally:
                process.kill()
                self._processes.remove(process)

    def start_worker(self) -> None:
        self._start("work_off")

    def wait_for_runs(self, jobs: int) -> int:
        """Wait until this many different jobs have run, and return the number of all runs. Raises ApplicationFailed if
        the program stops making progress.
        """
        done, deadline_ns = 0, deadline_after_ms(_TIMEOUT_MS)
        while len(different := set(runs := recorded(self.directory / "runs"))) < jobs:
            self._check_processes()
            if len(different) > done:
                done, deadline_ns = len(different), deadline_after_ms(_TIMEOUT_MS)
            elif ms_until(deadline_ns) <= 0:
                raise ApplicationFailed(self._failure(f"it has stopped after {done} jobs"))
            sleep_ms(_POLL_MS)
        return len(runs)

    def errors(self) -> list[str]:
        """Return a message for each error that the program has logged."""
        return [f"{self.name}: {message}" for message in _ERROR.findall(self._output())]

    def audit(self) -> list[str]:
        """Kill the program, and read its results in a new process. Return a message for each result that is wrong, and
        for each error that the program has logged.
        """
        self._kill()
        if self._start("audit", str(self.submitted)).wait(_TIMEOUT_MS / 1_000):
            return [self._failure("its results cannot be loaded")]
        results = json.loads((self.directory / "audit.json").read_text(encoding="utf-8"))
        wrong = [f"{what}: {message}" for what, pair in results.items() if (message := difference(*pair))]
        return [f"{self.name}: {message}" for message in wrong] + self.errors()

    def _check_processes(self) -> None:
        if any(process.poll() is not None for process in self._processes):
            raise ApplicationFailed(self._failure("a process has exited"))

    def _start(self, *arguments: str) -> subprocess.Popen[bytes]:
        program = [str(PYTHON), "-u", "-m", "bench.software.programs", self.name, *arguments]
        if (script := ROOT / f"bench/software/programs/{self.name}.cjs").exists():
            program = ["node", str(script), *arguments]
        with open(self.directory / "output", "ab") as output:
            process = subprocess.Popen(
                ["setpriv", "--pdeathsig", "KILL", *program],
                bufsize=0, stdin=subprocess.PIPE, stdout=output, stderr=output,
                cwd=self.directory, env=self._environment, start_new_session=True,
            )  # fmt: skip
        self._processes.append(process)
        return process

    def _kill(self) -> None:
        while self._processes:
            with self._processes.pop() as process, contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)

    def _output(self) -> str:
        return (self.directory / "output").read_text(encoding="utf-8", errors="replace")

    def _failure(self, reason: str) -> str:
        return f"{self.name}: {reason}. Its output ends with:\n{self._output()[-3_000:]}"
