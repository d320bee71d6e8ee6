"""Starts this project's programs by forking a process that has already imported their modules.

The tests start thousands of nodes and commands, and a new interpreter spends up to a second on imports, which is much
more than most of them spend on their work. conftest.py therefore replaces `subprocess.Popen` with the class of this
module. A forked program is a real process, with its own pid, arguments, environment, streams and exit code.

Whenever a fork could behave differently, `Popen` starts a new interpreter as usual (`_can_fork`). The fault campaigns
and everything that a shell runs start that way too. A test of the start itself asks for the fixture `cold_start`.
"""

from __future__ import annotations

import asyncio
import atexit
import contextlib
import gc
import importlib
import json
import os
import pkgutil
import runpy
import select
import socket
import subprocess
import sys
import tempfile
import threading
import traceback
from collections.abc import Mapping
from pathlib import Path
from typing import Any, NoReturn

import setproctitle

from vaultdb.runtime import failpoints

ROOT = Path(__file__).parent.parent
RealPopen = subprocess.Popen
_PACKAGES = ("vaultdb.cli", "tests.", "examples.")
"""Prefixes of the modules that are forked if they are run with `-m`."""
_READ_AT_START = ("PYTHON", "LD_", "LC_", "LANG", "TZ", "MALLOC_")
"""Prefixes of the environment variables that are only read while a process starts."""
_OPTIONS = {"stdin", "stdout", "stderr", "cwd", "env", "text", "encoding", "errors", "bufsize"}
"""The options of `subprocess.Popen` that a fork supports."""
_REQUEST_BYTES_MAX = 1 << 20
_NUMBER_BYTES = 4
"""The server replies through a pipe with two numbers: first the pid, and later the exit code."""


def _inherited(environment: Mapping[str, str]) -> list[object]:
    """Return the state that a fork would take from the server instead of from the calling thread."""
    variables = {name: value for name, value in environment.items() if name.startswith(_READ_AT_START)}
    return [os.geteuid(), os.readlink("/proc/thread-self/ns/net"), variables]


_INHERITED = _inherited(os.environ)
_lock = threading.Lock()
_servers: dict[str, tuple[subprocess.Popen[bytes], socket.socket]] = {}
"""This process's servers and their connections, by mount namespace. Some tests enter a new namespace permanently."""


def _can_fork(command: Any, options: Mapping[str, Any]) -> bool:
    if not isinstance(command, list | tuple) or len(command) < 3 or not options.keys() <= _OPTIONS:
        return False
    python, first, second = map(str, command[:3])
    directory = Path(options.get("cwd") or ".").resolve()
    has_other_sources = directory != ROOT and (directory / "vaultdb" / "__init__.py").exists()
    is_our_module = first == "-m" and second.startswith(_PACKAGES) and not has_other_sources
    if python != sys.executable or not (is_our_module or first == str(ROOT / "launcher.py")):
        return False
    environment = options.get("env")
    return _inherited(os.environ if environment is None else environment) == _INHERITED


def _connection() -> socket.socket:
    """Return the connection to the server, which starts on first use and exits when the connection is closed."""
    namespace = os.readlink("/proc/thread-self/ns/mnt")
    with _lock:
        if namespace not in _servers:
            ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
            with theirs:
                server = RealPopen([sys.executable, "-m", __name__], cwd=ROOT, stdin=theirs, stdout=subprocess.DEVNULL)
            _servers[namespace] = server, ours
            atexit.register(ours.close)
        return _servers[namespace][1]


class Popen(RealPopen):  # type: ignore[type-arg]
    """A `subprocess.Popen` that has the server fork the program if that is possible."""

    _replies: int | None = None

    def __init__(self, args: Any, *positional: Any, **options: Any) -> None:
        self._is_forked = not positional and _can_fork(args, options)
        self._options = options
        self._reply_lock = threading.Lock()
        super().__init__(args, *positional, **options)

    def _execute_child(self, args: Any, *details: Any) -> None:
        """Replace the step of `subprocess.Popen` that forks and executes, after it has created the pipes."""
        inherited: Any = super()
        if not self._is_forked:
            inherited._execute_child(args, *details)
            return
        pipes = details[9:15]  # the reading and the writing end for each of stdin, stdout and stderr; -1 if unused
        streams = [number if end == -1 else end for number, end in enumerate((pipes[0], pipes[3], pipes[5]))]
        environment = self._options.get("env")
        request = {
            "arguments": [os.fspath(word) for word in args[1:]],
            "directory": os.path.abspath(self._options.get("cwd") or "."),
            "environment": dict(os.environ if environment is None else environment),
        }
        self._replies, writing_end = os.pipe()
        socket.send_fds(_connection(), [json.dumps(request, default=os.fspath).encode()], [*streams, writing_end])
        os.close(writing_end)
        inherited._close_pipe_fds(*pipes)
        self.pid = _read_number(self._replies)

    def poll(self) -> int | None:
        if not self._is_forked:
            return super().poll()
        with contextlib.suppress(subprocess.TimeoutExpired):
            return self.wait(0)
        return None

    def wait(self, timeout: float | None = None) -> int:
        if not self._is_forked:
            return super().wait(timeout)
        if self.returncode is None:
            assert self._replies is not None
            readable = select.poll()
            readable.register(self._replies, select.POLLIN)
            if not readable.poll(None if timeout is None else max(0.0, timeout) * 1000):
                raise subprocess.TimeoutExpired(self.args, timeout or 0)
            with self._reply_lock:
                if self.returncode is None:
                    self.returncode = _read_number(self._replies)
        return int(self.returncode)

    def __del__(self, close: Any = os.close) -> None:
        if self._replies is not None:
            close(self._replies)
        super().__del__()


def _read_number(pipe: int) -> int:
    data = os.read(pipe, _NUMBER_BYTES)
    assert data, "the fork server has exited"
    return int.from_bytes(data, signed=True)


def _write_number(pipe: int, number: int) -> None:
    with contextlib.suppress(BrokenPipeError):  # the test has dropped its Popen
        os.write(pipe, number.to_bytes(_NUMBER_BYTES, signed=True))


# The server.


def _serve() -> None:
    setproctitle.getproctitle()  # locates the memory of the title, which is impossible once the environment changes
    _import_programs()
    requests = socket.socket(fileno=os.dup(0))
    running: dict[int, tuple[int, int]] = {}  # the pid and the reply pipe of each child, by its pidfd
    while True:
        for ready in select.select([requests.fileno(), *running], [], [])[0]:
            if ready in running:
                pid, replies = running.pop(ready)
                _write_number(replies, os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
                os.close(replies)
                os.close(ready)
                continue
            request, descriptors, _, _ = socket.recv_fds(requests, _REQUEST_BYTES_MAX, 4)
            if not request:
                return
            *streams, replies = descriptors
            pid = os.fork()
            if pid == 0:
                _become(json.loads(request), streams, replies)
            for stream in streams:
                os.close(stream)
            running[os.pidfd_open(pid)] = pid, replies


def _import_programs() -> None:
    gc.disable()
    commands = importlib.import_module("vaultdb.cli")
    for module in pkgutil.walk_packages(commands.__path__, "vaultdb.cli."):
        if not module.name.endswith("__main__"):
            importlib.import_module(module.name)
    for name in ("vaultdb.supervisor.entry_points", "monitor.server", "requirements.environment", "tests.processes"):
        importlib.import_module(name)
    # Most nodes never get a Redis client, and a script process would cost more than the rest of their start.
    # In these nodes, the first script starts it.
    importlib.import_module("vaultdb.api.resp.server").RedisServer.start_scripts = lambda _: asyncio.sleep(0)
    gc.freeze()
    gc.enable()


def _become(request: dict[str, Any], streams: list[int], replies: int) -> NoReturn:
    """Turn this fork into the requested program, and exit with its exit code."""
    code = 1
    try:
        for number, stream in enumerate(streams):
            os.dup2(stream, number)
        os.chdir(request["directory"])
        os.environ.clear()
        os.environ.update(request["environment"])
        tempfile.tempdir = None
        importlib.reload(failpoints)  # it reads the environment when it is imported
        setproctitle.setproctitle(" ".join([sys.executable, *request["arguments"]]).encode(errors="replace").decode())
        _write_number(replies, os.getpid())
        os.closerange(3, os.sysconf("SC_OPEN_MAX"))
        _reopen_streams()
        code = _run(request["arguments"])
        for text in (sys.stdout, sys.stderr):
            text.flush()
    finally:
        os._exit(code)


def _reopen_streams() -> None:
    """Replace the server's stream objects, which have cached what kind of file they were opened on."""
    for number, name in enumerate(("stdin", "stdout", "stderr")):
        old = getattr(sys, name)
        new: Any = os.fdopen(number, "w" if number else "r", encoding=old.encoding, errors=old.errors, closefd=False)
        new.reconfigure(line_buffering=number == 2 or old.write_through or new.isatty())
        setattr(sys, name, new)


def _run(arguments: list[str]) -> int:
    """Run a module or script as the interpreter would, and return its exit code."""
    try:
        if arguments[0] == "-m":
            sys.argv = arguments[1:]
            runpy.run_module(arguments[1], run_name="__main__", alter_sys=True)
        else:
            sys.argv = arguments
            runpy.run_path(arguments[0], run_name="__main__")
    except SystemExit as leaving:
        if leaving.code is None or isinstance(leaving.code, int):
            return leaving.code or 0
        print(leaving.code, file=sys.stderr)
        return 1
    except BaseException:  # noqa: BLE001 (the last frame of the process)
        traceback.print_exc()
        return 1
    return 0


if __name__ == "__main__":
    _serve()
