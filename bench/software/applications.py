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

PYTHON = Path(sys.prefix) / "software/bin/python"
_TIMEOUT_MS = 240_000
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
    """The processes of one program. A `with` block starts its producer, and kills all its processes on exit."""

    def __init__(self, name: str, url: str, variables: Mapping[str, str] | None = None) -> None:
        self.name = name
        self.submitted = 0
        self.directory = Path(tempfile.mkdtemp(prefix="vdb"))
        # The environment is not inherited, because variables such as CELERY_BROKER_URL would override the address.
        self._environment = {"PATH": os.environ["PATH"], "PYTHONPATH": str(ROOT), "REDIS_URL": url, **(variables or {})}
        self._processes: list[subprocess.Popen[bytes]] = []

    def __enter__(self) -> Self:
        self._producer = self._start("produce")
        return self

    def __exit__(self, *_: object) -> None:
        self._kill()
        shutil.rmtree(self.directory, ignore_errors=True)

    def start_consumer(self) -> None:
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
        if any(process.poll() is not None for process in self._processes):
            raise ApplicationFailed(self._failure("a process has exited"))
        return self.submitted in recorded(self.directory / "completed")

    def wait(self) -> None:
        """Wait until all batches are complete. Raises ApplicationFailed."""
        try:
            wait_until(self.is_complete, "its work is complete", _TIMEOUT_MS)
        except TimeoutError as error:
            raise ApplicationFailed(self._failure(str(error))) from None

    def audit(self) -> list[str]:
        """Kill the program, and read its results in a new process. Return a message for each result that is wrong, and
        for each error that the program has logged.
        """
        self._kill()
        if self._start("audit", str(self.submitted)).wait(_TIMEOUT_MS / 1_000):
            return [self._failure("its results cannot be loaded")]
        results = json.loads((self.directory / "audit.json").read_text(encoding="utf-8"))
        wrong = [f"{what}: {message}" for what, pair in results.items() if (message := difference(*pair))]
        return [f"{self.name}: {message}" for message in wrong + _ERROR.findall(self._output())]

    def _start(self, *arguments: str) -> subprocess.Popen[bytes]:
        program = [str(PYTHON), "-u", "-m", "bench.software.programs", self.name, *arguments]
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
