"""Runs the launcher as a daemon, while the foreground command waits to report whether the start succeeded."""

from __future__ import annotations

import contextlib
import json
import os
from collections.abc import Callable
from pathlib import Path

from vaultdb.cluster import logfiles
from vaultdb.config import LoggingSettings
from vaultdb.errors import ExitCode, Unavailable, VaultError
from vaultdb.runtime import logs
from vaultdb.supervisor.processes import ExitMessage, exit_with_outcome_of


class StartupPipe:
    """The daemon's end of the pipe to the command that waits in the foreground. Only the first message is sent."""

    def __init__(self, fd: int) -> None:
        self._fd: int | None = fd

    def send_started(self, serves: bool) -> None:
        """Report that the cluster has started, and whether it serves yet.

        Raises Unavailable if the command is gone, so that an interrupted start leaves nothing running.
        """
        try:
            self._send({"serves": serves})
        except BrokenPipeError as error:
            raise Unavailable("the cluster is shutting down, because `vaultdb start` was interrupted") from error

    def send_error(self, message: str) -> None:
        with contextlib.suppress(BrokenPipeError):
            self._send({"error": message})

    def close_in_child(self) -> None:
        """Close the pipe in a forked child. Otherwise the foreground command would not notice if the daemon died."""
        if self._fd is not None:
            os.close(self._fd)

    def _send(self, answer: dict[str, object]) -> None:
        if self._fd is not None:
            fd, self._fd = self._fd, None
            with open(fd, "w", encoding="utf-8") as pipe:
                pipe.write(json.dumps(answer) + "\n")


def run_detached(main: Callable[[StartupPipe], int], log_path: Path, logging: LoggingSettings) -> bool:
    """Run `main` in a daemon that logs to `log_path`, wait for its report, and return whether the cluster serves.

    Raises VaultError with the daemon's error message if it exits without reporting a start.
    """
    logfiles.prepare(log_path)
    words = ExitMessage()
    read_fd, write_fd = os.pipe()
    child = os.fork()
    if child == 0:
        os.close(read_fd)
        os.setsid()
        if os.fork():  # the session leader exits, so that the daemon can never acquire a terminal
            os._exit(ExitCode.CLEAN)
        report = StartupPipe(write_fd)
        exit_with_outcome_of(lambda: _daemon(main, log_path, report), words, logging, {"process": "launcher"})
    os.close(write_fd)
    os.waitpid(child, 0)
    with open(read_fd, encoding="utf-8") as pipe:
        line = pipe.readline()
    last_words = words.read() or f"the launcher exited without a message; see {log_path}"
    answer = json.loads(line) if line else {"error": last_words}
    if "error" in answer:
        raise VaultError(answer["error"])
    return bool(answer["serves"])


def _daemon(main: Callable[[StartupPipe], int], log_path: Path, report: StartupPipe) -> int:
    try:
        logfiles.redirect_to(log_path)
        return main(report)
    except VaultError as error:
        report.send_error(str(error))
        logs.logger("launcher").error("the cluster failed", error=str(error))
        return 1
