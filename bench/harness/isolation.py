"""Runs a harness in its own mount and pid namespaces. Everything that it mounts and starts ends with it, however it
ends.

    def main() -> int: ...
    raise SystemExit(isolated(main))

The program runs itself again inside the namespaces. It gets its own directory for temporary files, which is removed
afterwards. When the kernel ends the namespaces, it kills every process in them and unmounts what they mounted,
including loop devices made by `mount -o loop`. Only a kill -9 of the outer process leaves anything behind: the
directory.
"""

from __future__ import annotations

import contextlib
import ctypes
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable
from typing import NoReturn

import psutil

from bench.harness.cluster import is_alive
from vaultdb.runtime.clock import deadline_after_ms, ms_until, sleep_ms

_OUTER = "VDB_BENCH_OUTER_PID_NAMESPACE"
"""An environment variable that holds the outer pid namespace. It is set only for the isolated process."""
_UNSHARE = ["unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
_STOP_TIMEOUT_S = 20.0
_GONE_WITHIN_MS = 10_000
_POLL_MS = 5

_CLONE_NEWNS = 0x20000

SKIPPED = 77
"""The exit status of a benchmark that cannot run on this machine, as in automake's tests."""


def missing_requirement(*programs: str, needs_disk: bool = True) -> str | None:
    """Return the reason why `isolated` or one of `programs` cannot run on this machine, or None if all can."""
    disk_programs = ("mkfs.ext4", "mount", "umount") if needs_disk else ()
    wanted = ("unshare", "setpriv", *disk_programs, *programs)
    missing = [name for name in wanted if shutil.which(name) is None]
    if missing:
        return f"{', '.join(missing)} not found"
    tried = subprocess.run([*_UNSHARE, "true"], capture_output=True, text=True)
    if tried.returncode != 0:
        return f"no privilege for mount and pid namespaces: {tried.stderr.strip()}"
    if needs_disk and not os.access("/dev/loop-control", os.R_OK | os.W_OK):
        return "no access to /dev/loop-control"
    return None


def isolated(main: Callable[[], int]) -> int:
    """Run this process's command line again in new namespaces, where it calls `main`. Return the exit status."""
    if _is_inside():
        _fork_from_init()
        return main()
    directory = tempfile.mkdtemp(prefix="vdb")
    environment = {**os.environ, "TMPDIR": directory, _OUTER: _pid_namespace()}
    command = ["setpriv", "--pdeathsig", "KILL", *_UNSHARE, sys.executable, *sys.orig_argv[1:]]
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    child = subprocess.Popen(command, env=environment)
    try:
        return child.wait()
    except KeyboardInterrupt:
        # Ctrl-C in a terminal has also reached the child. Give it time to clean up and report.
        with contextlib.suppress(subprocess.TimeoutExpired):
            child.wait(_STOP_TIMEOUT_S)
        return 130
    finally:
        child.kill()
        child.wait()
        shutil.rmtree(directory, ignore_errors=True)


def keep_mounts_private() -> None:
    """Move this thread to a new mount namespace, which the threads and processes that it starts inherit.

    The kernel unmounts whatever is mounted there once the last of them has ended. An unmount by this thread also takes
    effect in namespaces that are slaves of the new one. Raises OSError or CalledProcessError on failure.
    """
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.unshare(_CLONE_NEWNS) != 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    # detach from the outer namespace first, then share with child namespaces
    for propagation in ("--make-rprivate", "--make-rshared"):
        subprocess.run(["mount", propagation, "/"], capture_output=True, check=True)


def processes() -> list[psutil.Process]:
    """Return all processes in this pid namespace, except this process and init."""
    if not _is_inside():
        raise RuntimeError("outside of a namespace of its own a harness does not touch all processes")
    return [process for process in psutil.process_iter() if process.pid not in (1, os.getpid())]


def kill_all() -> None:
    """Kill all other processes in this pid namespace with SIGKILL, and return when they have exited."""
    deadline_ns = deadline_after_ms(_GONE_WITHIN_MS)
    while left := [process for process in processes() if is_alive(process.pid)]:
        for process in left:
            with contextlib.suppress(psutil.NoSuchProcess):
                process.kill()
        if ms_until(deadline_ns) < 0:
            raise TimeoutError(f"still there after kill -9: {left}")
        sleep_ms(_POLL_MS)


def _pid_namespace() -> str:
    return os.readlink("/proc/self/ns/pid")


def _is_inside() -> bool:
    return _OUTER in os.environ and os.environ[_OUTER] != _pid_namespace()


def _fork_from_init() -> None:
    """Fork, and return in the child.

    The parent is pid 1 of the namespace. It reaps processes until the child has exited, and then exits with the same
    status.
    """
    child = os.fork()
    if child != 0:
        _reap_until_ended(child)


def _reap_until_ended(child: int) -> NoReturn:
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    while True:
        pid, status = os.wait()
        if pid == child:
            code = os.waitstatus_to_exitcode(status)
            os._exit(code if code >= 0 else 128 - code)
