"""Forks supervised child processes, and tracks each until it is reaped."""

from __future__ import annotations

import contextlib
import errno
import faulthandler
import mmap
import os
import signal
import sys
from collections.abc import Callable
from typing import NoReturn

import setproctitle

from vaultdb.config import LoggingSettings
from vaultdb.errors import ConfigInvalid, ExitCode, Fatal, IoFailed, NotRebuilt
from vaultdb.runtime import line_sink, logs
from vaultdb.runtime.clock import monotonic_ns
from vaultdb.runtime.supervisor_link import SupervisorLink
from vaultdb.supervisor.identity import ProcessIdentity
from vaultdb.supervisor.open_files import raise_open_files_limit
from vaultdb.supervisor.signals import STOP_SIGNALS

Main = Callable[[SupervisorLink], int]
"""The main function of a child, which returns its exit code."""
_DISK_FAILURES = {errno.EIO, errno.ENOSPC, errno.EDQUOT, errno.EROFS}


class ExitMessage:
    """A page of shared memory in which a child leaves its final error message for its parent. Create it before the
    fork.

    Unlike a file, it works on a full disk, and unlike a pipe, it need not be closed in sibling processes.
    """

    def __init__(self) -> None:
        self._page = mmap.mmap(-1, mmap.PAGESIZE)

    def write(self, message: str) -> None:
        """Store `message`, truncated to one page. The child calls this."""
        exit_message = message.encode(errors="backslashreplace")[: len(self._page) - 1]
        self._page[: len(exit_message) + 1] = exit_message + b"\0"

    def read(self) -> str | None:
        """Return the message, or None if there is none. The parent calls this after the child has exited."""
        exit_message = self._page[:].split(b"\0", 1)[0]
        return exit_message.decode(errors="replace") if exit_message else None

    def close(self) -> None:
        self._page.close()


class Child:
    """A forked process, until `reap` has returned its exit code. Its pid cannot be reused before then."""

    def __init__(self, name: str, pid: int, heartbeat_fd: int, exit_message: ExitMessage) -> None:
        self.name = name
        self.identity = ProcessIdentity.of(pid)
        self.started_ns = monotonic_ns()
        self.last_heartbeat_ns = self.started_ns
        self.has_sent_heartbeat = False
        self.heartbeat_fd = heartbeat_fd
        self.exit_message: str | None = None
        """The reason why the child exited, or None if it is unknown. It is set by `reap`."""
        self.kill_reason: str | None = None
        """The reason why the child was killed, set by the caller that kills it. The child may take a while to exit."""
        self._shared_message = exit_message
        self._reaped = False

    def read_heartbeats(self, now_ns: int) -> None:
        """Read the heartbeats that have arrived."""
        with contextlib.suppress(BlockingIOError):
            while os.read(self.heartbeat_fd, 512):
                self.last_heartbeat_ns = now_ns
                self.has_sent_heartbeat = True

    def signal(self, number: signal.Signals) -> None:
        if not self._reaped:
            os.kill(self.identity.pid, number)

    def reap(self) -> int | None:
        """Return the exit code, negative for a signal, and release the child's resources. Return None if it still
        runs.
        """
        pid, status = os.waitpid(self.identity.pid, os.WNOHANG)
        if pid == 0:
            return None
        self._reaped = True
        os.close(self.heartbeat_fd)
        self.exit_message = self._shared_message.read() or self.kill_reason
        self._shared_message.close()
        return os.waitstatus_to_exitcode(status)


def fork_child(
    name: str,
    title: str,
    main: Main,
    *,
    release: Callable[[], None],
    logging: LoggingSettings,
    shared: mmap.mmap | None = None,
    lease_memory: mmap.mmap | None = None,
    cache_memory: mmap.mmap | None = None,
    **bound: str | int,
) -> Child:
    """Fork a child that runs `main` under the supervision of this process. Raises OSError if the fork fails.

    Both share `shared`, `lease_memory` and `cache_memory`. `release` runs in the child and closes what belongs to the
    parent, above all the pipes of sibling processes, since an open pipe would hide the death of its owner. `bound` is
    added to every log line.
    """
    exit_message = ExitMessage()
    read_fd, write_fd = os.pipe()
    os.set_blocking(read_fd, False)
    os.set_blocking(write_fd, False)
    parent_pid = os.getpid()

    def in_child() -> int:
        os.close(read_fd)
        release()
        setproctitle.setproctitle(title)
        supervision = SupervisorLink(write_fd, parent_pid, shared, lease_memory, cache_memory)
        supervision.install_signal_handlers()
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
        return main(supervision)

    # Block stop signals until the child has installed its own handlers for them.
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, STOP_SIGNALS)
    try:
        pid = fork(in_child, exit_message, logging, bound)
    except OSError:
        os.close(read_fd)
        exit_message.close()
        raise
    finally:
        os.close(write_fd)
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
    return Child(name, pid, read_fd, exit_message)


def fork(
    main: Callable[[], int], exit_message: ExitMessage, logging: LoggingSettings, bound: dict[str, str | int]
) -> int:
    """Fork a process that runs `main` and then exits, and return its pid. Raises OSError if the fork fails."""
    _flush_standard_streams()
    pid = os.fork()
    if pid == 0:
        exit_with_outcome_of(main, exit_message, logging, bound)
    return pid


def exit_with_outcome_of(
    main: Callable[[], int], exit_message: ExitMessage, logging: LoggingSettings, bound: dict[str, str | int]
) -> NoReturn:
    """Run `main` and exit this process. An exception is turned into the exit message, a log line and the exit code."""
    code: int = ExitCode.BROKEN_INVARIANT
    try:
        logs.configure(logging, **bound)
        raise_open_files_limit()
        if not faulthandler.is_enabled():
            faulthandler.enable()
        code = _run_with_disk_errors(main)
    except SystemExit as leaving:
        code = leaving.code if isinstance(leaving.code, int) else ExitCode.BROKEN_INVARIANT
    except NotRebuilt as error:  # the supervisor logs it, once
        code = error.exit_code
        exit_message.write(str(error))
    except Fatal as error:
        code = error.exit_code
        exit_message.write(str(error))
        logs.logger("process").error(
            "exiting after a fatal error", error=str(error), kind=error.code, exit_code=int(code)
        )
    except ConfigInvalid as error:
        code = ExitCode.CONFIG
        exit_message.write(str(error))
        logs.logger("process").error(
            "exiting after a fatal error", error=str(error), kind=error.code, exit_code=int(code)
        )
    except BaseException as error:  # noqa: BLE001 (the last frame of the process)
        message = f"{type(error).__name__}: {error}"
        exit_message.write(message)
        logs.logger("process").exception("ended by a bug", error=message, exit_code=int(code))
    finally:
        line_sink.flush_all()
        _flush_standard_streams()
        os._exit(code)


def _run_with_disk_errors(main: Callable[[], int]) -> int:
    """Run `main`, turning an unhandled disk error into IoFailed.

    Such an error is not a bug, and the process should be restarted for as long as it lasts.
    """
    try:
        return main()
    except OSError as error:
        if error.errno in _DISK_FAILURES:
            raise IoFailed(f"the disk failed: {error}") from error
        raise


def _flush_standard_streams() -> None:
    """Flush stdout and stderr, ignoring errors so that a broken stream does not end the process."""
    for stream in (sys.stdout, sys.stderr):
        with contextlib.suppress(OSError, ValueError):
            stream.flush()
