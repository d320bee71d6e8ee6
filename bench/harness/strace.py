"""Injects disk faults into a running process: strace attaches to it, and makes its system calls fail or take longer.

    with SyscallFault(pid, "fdatasync", "error=EIO:when=1") as injection:
        ...
    injection.exit_code

When the block ends the process continues normally, unless it has ended. While it is traced, every system call takes
about ten microseconds longer.
"""

from __future__ import annotations

import contextlib
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Self

from vaultdb.runtime.clock import deadline_after_ms, ms_until, sleep_ms

_ATTACH_WITHIN_MS = 30_000
_DETACH_WITHIN_S = 2.0
_LAST_LINE_WITHIN_S = 30.0
_POLL_MS = 5
_EXITED = re.compile(r"^(\d+) +\S+ \+\+\+ exited with (\d+) \+\+\+$", re.MULTILINE)


class SyscallFault:
    """A context manager that makes a system call of a running process fail or take longer."""

    def __init__(self, pid: int, call: str, fault: str, *, path: Path | None = None) -> None:
        """`fault` has the syntax of strace's `inject`, and applies to every `call` of any thread. With `path`, it
        applies only to calls on that file.
        """
        self.pid = pid
        self._directory = tempfile.TemporaryDirectory(prefix="vdb")
        self._output = Path(self._directory.name) / "trace"
        self._command = ["strace", "-f", "-ttt", "-q", "-p", str(pid), "-o", str(self._output)]
        self._command += ["-e", f"trace={call}", "-e", f"inject={call}:{fault}", "-e", "signal=none"]
        self._command += [] if path is None else ["-P", str(path)]
        self.trace = ""
        """The output of strace, once the block has ended."""

    def __enter__(self) -> Self:
        self._strace = subprocess.Popen(self._command, stderr=subprocess.PIPE, text=True)
        deadline_ns = deadline_after_ms(_ATTACH_WITHIN_MS)
        while not self._is_attached():
            if self._strace.poll() is not None or ms_until(deadline_ns) < 0:
                if self._output.exists() and "(INJECTED)" in self._output.read_text(encoding="utf-8"):
                    break  # the fault came at once and ended the process
                self._detach()
                assert self._strace.stderr is not None
                raise OSError(f"strace does not attach to {self.pid}: {self._strace.stderr.read().strip()}")
            sleep_ms(_POLL_MS)
        return self

    def __exit__(self, *_: object) -> None:
        if not Path(f"/proc/{self.pid}").exists():
            # strace exits by itself in this case. If it is terminated first, it may not have logged the exit code yet.
            with contextlib.suppress(subprocess.TimeoutExpired):
                self._strace.wait(_LAST_LINE_WITHIN_S)
        self._detach()
        self.trace = self._output.read_text(encoding="utf-8")
        self._directory.cleanup()

    @property
    def exit_code(self) -> int | None:
        """The exit code if the process ended in the block; None if it still runs or was killed."""
        codes = {int(pid): int(code) for pid, code in _EXITED.findall(self.trace)}
        return codes.get(self.pid)

    @property
    def calls_after_the_first_fault(self) -> list[str]:
        """The lines of the trace after the first injected fault, except those about exiting threads."""
        lines = self.trace.splitlines()
        faulty = next((at for at, line in enumerate(lines) if "(INJECTED)" in line), len(lines))
        return [line for line in lines[faulty + 1 :] if "+++" not in line]

    def _detach(self) -> None:
        self._strace.terminate()
        try:
            self._strace.wait(_DETACH_WITHIN_S)
        except subprocess.TimeoutExpired:  # strace is delaying a call; killing it makes the kernel release the call
            self._strace.kill()
            self._strace.wait()

    def _is_attached(self) -> bool:
        """Return whether strace is attached to every thread of the process."""
        try:
            tasks = [task / "status" for task in Path(f"/proc/{self.pid}/task").iterdir()]
            return all("\nTracerPid:\t0\n" not in task.read_text(encoding="utf-8") for task in tasks)
        except OSError:
            return False


def missing_requirement() -> str | None:
    """Return the reason why strace cannot inject faults on this machine, or None if it can."""
    if shutil.which("strace") is None:
        return "strace not found"
    with subprocess.Popen([sys.executable, "-c", "input()"], stdin=subprocess.PIPE) as child:
        try:
            with SyscallFault(child.pid, "fdatasync", "error=EIO"):
                return None
        except OSError as error:
            return str(error)
        finally:
            child.kill()
