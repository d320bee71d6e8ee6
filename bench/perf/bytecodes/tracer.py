"""Runs the launcher with a clock, a poll and a trace function that main.py controls. Forked processes inherit them.

python tracer.py DIRECTORY CHECKOUT start ...
"""

from __future__ import annotations

import mmap
import os
import pickle
import select
import signal
import socket
import sys
import time
from collections import Counter
from pathlib import Path
from types import FrameType
from typing import Any
from unittest.mock import patch

NOW_NS, SCENARIO = range(2)
"""The shared words: the cluster's time, or 0 for real time, and the number of the scenario being counted, or 0."""
BEGIN, REPORT = signal.SIGRTMIN, signal.SIGRTMIN + 1
_API_TIMERS = ("_tick", "before_wait")
"""These run by the event loop's own clock, so they are not counted."""
_real_poll, _real_ns, _real_clock = select.poll, time.monotonic_ns, time.clock_gettime_ns

Stack = tuple[str, ...]


def shared_words(directory: Path) -> memoryview:
    with (directory / "words").open("a+b") as file:
        file.truncate(16)
        return memoryview(mmap.mmap(file.fileno(), 0)).cast("q")


class Tracer:
    """Counts the main thread's bytecodes by scenario and call stack."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._words = shared_words(directory)
        self._counts: Counter[tuple[int, Stack]] = Counter()
        self._stack: Stack = ()
        self.link: socket.socket | None = None

    def now_ns(self) -> int:
        return self._words[NOW_NS] or _real_ns()

    def begin(self, *_: object) -> None:
        patch("vaultdb.api.gateway.readiness.Readiness.sweep").start()  # Its reads would start a lease at any time.
        self.link = socket.socket(socket.AF_UNIX)
        self.link.connect(str(self._directory / "turns"))
        sys.settrace(self._on_call)

    def report(self, *_: object) -> None:
        sys.settrace(None)
        assert self.link is not None
        self.link.sendall(pickle.dumps(self._counts))

    def _on_call(self, frame: FrameType, _event: str, _argument: object) -> Any:
        if frame.f_globals is globals() or frame.f_code is socket.send_fds.__code__:
            return None
        self._stack += (frame.f_code.co_qualname,)
        frame.f_trace, frame.f_trace_lines = self._on_step, False
        frame.f_trace_opcodes = not self._stack[0].endswith(_API_TIMERS)
        return self._on_step

    def _on_step(self, _frame: FrameType, event: str, _argument: object) -> Any:
        if event == "opcode":
            self._counts[self._words[SCENARIO], self._stack] += 1
        elif event == "return":
            self._stack = self._stack[:-1]
        return self._on_step


class ScheduledPoll:
    """A `select.poll` that, instead of blocking, sends its descriptors and deadline to main.py and waits for a turn."""

    def __init__(self, tracer: Tracer) -> None:
        self._tracer, self._real = tracer, _real_poll()
        self._fds: set[int] = set()

    def register(self, fd: int, *events: int) -> None:
        self._real.register(fd, *events)
        self._fds.add(fd)

    def unregister(self, fd: int) -> None:
        self._real.unregister(fd)
        self._fds.remove(fd)

    def poll(self, timeout_ms: float | None = None) -> list[tuple[int, int]]:
        if (link := self._tracer.link) is None or not timeout_ms:
            return self._real.poll(timeout_ms)
        socket.send_fds(link, [b"%d" % (self._tracer.now_ns() + round(timeout_ms * 1e6))], self._fds)
        if not link.recv(1):
            os._exit(0)
        return self._real.poll(0)


def main() -> None:
    tracer = Tracer(Path(sys.argv.pop(1)))
    sys.path[0] = sys.argv.pop(1)
    wall_offset_ns = time.time_ns() - _real_ns()
    replacements = {
        "time.monotonic_ns": tracer.now_ns,
        "time.time_ns": lambda: tracer.now_ns() + wall_offset_ns,
        "time.clock_gettime_ns": lambda clock: tracer.now_ns() if clock == time.CLOCK_BOOTTIME else _real_clock(clock),
        "select.poll": lambda: ScheduledPoll(tracer),
        "os.fdatasync": lambda _: None,
        # On a busy machine, the log's writes would otherwise move to a thread.
        "vaultdb.consensus.log.loop_writer.FAST_NS": 1 << 62,
        "vaultdb.consensus.log.loop_writer.HUNG_NS": 1 << 62,
    }
    for name, replacement in replacements.items():
        patch(name, replacement).start()
    signal.signal(BEGIN, tracer.begin)
    signal.signal(REPORT, tracer.report)
    from vaultdb import cli

    cli.main(Path(sys.path[0], "config", "local.toml"))


if __name__ == "__main__":
    main()
