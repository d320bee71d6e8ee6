"""Starts this project's programs by forking a process that has already imported their modules.

The tests start thousands of nodes and commands, and a new interpreter spends up to a second on imports, which is much
more than most of them spend on their work. conftest.py therefore replaces `subprocess.Popen` with the class of this
module. A forked program is a real process, with its own pid, arguments, environment, streams and exit code.

Whenever a fork could behave differently, `Popen` starts a new interpreter as usual (`_sources_of`). The fault campaigns
start that way too, and so does everything that a shell runs, unless it uses `python_script`. A test of the start itself
asks for the fixture `cold_start`.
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
import shlex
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

from tests import fork_client
from tests.fork_client import NUMBER_BYTES, read_number, request_fork

ROOT = Path(__file__).parent.parent
RealPopen = subprocess.Popen
SOURCES = {ROOT}
"""The source trees whose launcher.py is forked. Tests add those of other releases, and each gets its own server."""
CONSTANTS: dict[str, object] = {}
"""Values that replace constants in the programs that `Popen` forks, by "module:NAME". Use it to shorten fixed waits."""
_REDIRECT_PORTS = str(ROOT / "bench" / "harness" / "redirect_ports.py")
_PACKAGES = ("vaultdb.cli", "tests.", "examples.")
"""Prefixes of the modules that are forked if they are run with `-m`."""
_READ_AT_START = ("PYTHON", "LD_", "LC_", "LANG", "TZ", "MALLOC_")
"""Prefixes of the environment variables that are only read while a process starts."""
_OPTIONS = {"stdin", "stdout", "stderr", "cwd", "env", "text", "encoding", "errors", "bufsize"}
"""The options of `subprocess.Popen` that a fork supports."""
_REQUEST_BYTES_MAX = 1 << 20
_PRELOADED = (
    "monitor.server", "vaultdb.supervisor.entry_points", "vaultdb.supervisor.mains",
    # The programs import these on first use.
    "_strptime", "encodings.idna", "rich._emoji_codes", "structlog",
)  # fmt: skip
"""The modules that a server imports besides the commands, if its release has them."""


def _clock_of(environment: Mapping[str, str]) -> dict[str, str]:
    """Return the variables of an adjustable clock (bench/harness/wall_clock.py). Each clock gets its own server."""
    return {name: environment[name] for name in ("LD_PRELOAD", "WALL_CLOCK") if "WALL_CLOCK" in environment}


def _inherited(environment: Mapping[str, str]) -> list[object]:
    """Return the state that a fork would take from the server instead of from the calling thread."""
    names = environment.keys() - {"PYTHONDONTWRITEBYTECODE", *_clock_of(environment)}
    variables = {name: environment[name] for name in names if name.startswith(_READ_AT_START)}
    return [os.geteuid(), os.readlink("/proc/thread-self/ns/net"), variables]


_INHERITED = _inherited(os.environ)
_lock = threading.Lock()
_servers: dict[object, tuple[subprocess.Popen[bytes], socket.socket]] = {}
"""This process's servers and their connections."""


def _sources_of(command: Any, options: Mapping[str, Any]) -> Path | None:
    """Return the source tree whose server can fork the command, or None if it needs a new interpreter."""
    if not isinstance(command, list | tuple) or len(command) < 3 or not options.keys() <= _OPTIONS:
        return None
    python, first, second = map(str, command[:3])
    if python != sys.executable or _inherited(_environment_of(options)) != _INHERITED:
        return None
    if first == "-m":
        directory = Path(options.get("cwd") or ".").resolve()
        has_other_sources = directory != ROOT and (directory / "vaultdb" / "__init__.py").exists()
        return ROOT if second.startswith(_PACKAGES) and not has_other_sources else None
    script = Path(command[3] if first == _REDIRECT_PORTS else first)
    return script.parent if script.name == "launcher.py" and script.parent in SOURCES else None


def _environment_of(options: Mapping[str, Any]) -> dict[str, str]:
    return dict(os.environ if options.get("env") is None else options["env"])


def _connection(sources: Path, **clock: str) -> socket.socket:
    """Return the connection to a server, which starts on first use and exits when the connection is closed."""
    key = sources, os.readlink("/proc/thread-self/ns/mnt"), *clock.values()  # Some tests stay in a new namespace.
    with _lock:
        if key not in _servers:
            ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
            with theirs:
                command = [sys.executable, "-m", __name__, str(sources)]
                server = RealPopen(command, cwd=ROOT, env=os.environ | clock, stdin=theirs, stdout=subprocess.DEVNULL)
            _servers[key] = server, ours
            atexit.register(ours.close)
        return _servers[key][1]


def python_script() -> tuple[str, list[int]]:
    """Return a shell script that acts like Python but forks the `vaultdb` commands, and the `pass_fds` for its shell.

    The shell must stay in this session, and signals must be sent to its process group.
    """
    python = shlex.quote(sys.executable)
    if subprocess.Popen is not Popen:
        return f'exec {python} "$@"', []
    server = _connection(ROOT).fileno()
    forked = f'exec {python} -I -S {shlex.quote(fork_client.__file__)} {server} "$@"'
    return f'case "$1 $2" in *"launcher.py "* | "-m vaultdb.cli") {forked};; esac; exec {python} "$@"', [server]


class Popen(RealPopen):  # type: ignore[type-arg]
    """A `subprocess.Popen` that has the server fork the program if that is possible."""

    _replies: int | None = None

    def __init__(self, args: Any, *positional: Any, **options: Any) -> None:
        self._sources = None if positional else _sources_of(args, options)
        self._options = options
        self._reply_lock = threading.Lock()
        super().__init__(args, *positional, **options)

    def _execute_child(self, args: Any, *details: Any) -> None:
        """Replace the step of `subprocess.Popen` that forks and executes, after it has created the pipes."""
        inherited: Any = super()
        if self._sources is None:
            inherited._execute_child(args, *details)
            return
        pipes = details[9:15]  # the reading and the writing end for each of stdin, stdout and stderr; -1 if unused
        streams = [number if end == -1 else end for number, end in enumerate((pipes[0], pipes[3], pipes[5]))]
        environment = _environment_of(self._options)
        self._replies = request_fork(
            _connection(self._sources, **_clock_of(environment)),
            streams,
            arguments=args[1:],
            directory=os.path.abspath(self._options.get("cwd") or "."),
            environment=environment,
            constants=CONSTANTS,
        )
        inherited._close_pipe_fds(*pipes)
        self.pid = read_number(self._replies)

    def poll(self) -> int | None:
        if self._sources is None:
            return super().poll()
        with contextlib.suppress(subprocess.TimeoutExpired):
            return self.wait(0)
        return None

    def wait(self, timeout: float | None = None) -> int:
        if self._sources is None:
            return super().wait(timeout)
        if self.returncode is None:
            assert self._replies is not None
            readable = select.poll()
            readable.register(self._replies, select.POLLIN)
            if not readable.poll(None if timeout is None else max(0.0, timeout) * 1000):
                raise subprocess.TimeoutExpired(self.args, timeout or 0)
            with self._reply_lock:
                if self.returncode is None:
                    self.returncode = read_number(self._replies)
        return int(self.returncode)

    def __del__(self, close: Any = os.close) -> None:
        if self._replies is not None:
            close(self._replies)
        super().__del__()


def _write_number(pipe: int, number: int) -> None:
    with contextlib.suppress(BrokenPipeError):  # the test has dropped its Popen
        os.write(pipe, number.to_bytes(NUMBER_BYTES, signed=True))


# The server.


def _serve(sources: str) -> None:
    sys.path[0] = sources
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
    for module in pkgutil.walk_packages(getattr(commands, "__path__", []), "vaultdb.cli."):
        if not module.name.endswith("__main__"):
            importlib.import_module(module.name)
    for name in _PRELOADED:
        with contextlib.suppress(ModuleNotFoundError):
            importlib.import_module(name)
    if sys.path[0] == str(ROOT):
        importlib.import_module("requirements.environment")
        importlib.import_module("tests.processes")
        # Each poll costs a starting node some milliseconds, and three times as many with TLS.
        _replace("vaultdb.cluster.launcher.runner:_START_POLL_MS", 150)
        _replace("vaultdb.cluster.launcher.node_control:_POLL_MS", 150)
    _shorten_starts()
    gc.freeze()
    gc.enable()


def _shorten_starts() -> None:
    """Do once what every process would do when it starts, and postpone what few of them need."""
    from werkzeug.routing import Rule

    if models := sys.modules.get("vaultdb.health.status_model"):
        for model in list(vars(models).values()):
            if hasattr(model, "model_rebuild") and model.__module__ == models.__name__:
                model.model_rebuild()
    # Werkzeug compiles two functions for each route, which only `url_for` and redirects call.
    builder = Rule._compile_builder
    Rule._compile_builder = lambda *rule: lambda *values, **named: builder(*rule)(*values, **named)
    # Most nodes never get a Redis client, and a script process would cost more than the rest of their start.
    # In these nodes, the first script starts it.
    if server := getattr(sys.modules.get("vaultdb.api.resp.server"), "RedisServer", None):
        server.start_scripts = lambda _: asyncio.sleep(0)


def _replace(constant: str, value: object) -> None:
    pkgutil.resolve_name(constant)  # imports the module, and fails if the constant has been renamed
    module, name = constant.split(":")
    setattr(sys.modules[module], name, value)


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
        if "group" in request:
            os.setpgid(0, request["group"])
        if failpoints := sys.modules.get("vaultdb.runtime.failpoints"):
            importlib.reload(failpoints)  # it reads the environment when it is imported
        for constant, value in request.get("constants", {}).items():
            _replace(constant, value)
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
        new.reconfigure(line_buffering=number == 2 or bool(os.environ.get("PYTHONUNBUFFERED")) or new.isatty())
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
    _serve(sys.argv[1])
