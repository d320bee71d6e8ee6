"""Creates, rotates, tails and follows the log files of the nodes, the monitor and the launcher."""

from __future__ import annotations

import contextlib
import json
import os
from collections import deque
from collections.abc import Iterator
from pathlib import Path

from vaultdb import limits
from vaultdb.cluster import record, systemd_units
from vaultdb.config import Config
from vaultdb.errors import IoFailed
from vaultdb.runtime import clock
from vaultdb.supervisor.ownership import make_data_dir

ROTATE_BYTES = 16 * limits.MIB
_TAIL_BYTES = 64 * limits.KIB
_FOLLOW_INTERVAL_MS = 200
_MESSAGE_CHARS_MAX = 400


def paths(config: Config) -> dict[str, Path]:
    """Return the path of every log file, by the name that `vaultdb logs` accepts."""
    nodes = {address.name: config.node(address.id).log_file for address in config.nodes}
    return {**nodes, "monitor": config.data_path / "monitor.log", "launcher": config.data_path / "launcher.log"}


def other_destinations(config: Config, log_paths: dict[str, Path]) -> list[str]:
    """Return a message for each node in `log_paths` that runs here but does not log to that file."""
    running = systemd_units.of_running(config)
    launched = record.launched_node_names(config)
    return [
        f"{name} logs to the journal: {unit.journalctl}"
        if unit
        else f"{path} was moved or deleted; `vaultdb restart {name}` begins a new one"
        if name in launched
        else f"{name} logs to standard error, not to {path}"
        for name, path in log_paths.items()
        if name in running and ((unit := running[name]) or not path.exists())
    ]


def prepare(path: Path) -> int:
    """Create the log file if necessary, and return its size. A file above ROTATE_BYTES is first renamed to `.1`. Raises
    IoFailed.
    """
    make_data_dir(path.parent)
    try:
        size = path.stat().st_size if path.exists() else 0
        if size > ROTATE_BYTES:
            path.replace(path.with_name(path.name + ".1"))
            size = 0
        path.touch(mode=0o600)
    except OSError as error:
        raise IoFailed(f"{path}: {error.strerror}") from error
    return size


def redirect_to(path: Path) -> None:
    """Append this process's standard output and error to `path`, and read standard input from /dev/null. Raises
    IoFailed.
    """
    try:
        log_fd = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)
    except OSError as error:
        raise IoFailed(f"{path}: {error.strerror}") from error
    null_fd = os.open(os.devnull, os.O_RDONLY)
    for fd, target in ((null_fd, 0), (log_fd, 1), (log_fd, 2)):
        os.dup2(fd, target)
    os.close(log_fd)
    os.close(null_fd)


def last_error(path: Path, offset: int) -> str | None:
    """Return the last error message logged after `offset`, or None if there is none.

    Errors of the node's child processes are preferred, then errors of its supervisor. If there are neither, the last
    line of plain text is returned.
    """
    from_process, from_supervisor, plain = None, None, None
    for line in _text_after(path, offset).splitlines():
        plain = line.strip() or plain
        with contextlib.suppress(ValueError):
            entry = json.loads(line)
            if isinstance(entry, dict) and entry.get("level") in ("error", "critical"):
                message = str(entry.get("error") or entry.get("event"))
                if entry.get("process") == "supervisor":
                    from_supervisor = message
                else:
                    from_process = f"{entry['process']}: {message}" if "process" in entry else message
    found = from_process or from_supervisor or plain
    return found[:_MESSAGE_CHARS_MAX] if found else None


def _text_after(path: Path, offset: int) -> str:
    try:
        with open(path, "rb") as file:
            size = file.seek(0, os.SEEK_END)
            file.seek(max(offset if offset <= size else 0, size - _TAIL_BYTES))
            return file.read().decode(errors="replace")
    except OSError:
        return ""


def tail(path: Path, lines: int, end: int = -1) -> list[str]:
    """Return the last `lines` lines before the offset `end` (-1 for the end of the file). A missing file has no
    lines.
    """
    try:
        with open(path, "rb") as file:
            return list(deque(file.read(end).decode(errors="replace").splitlines(), maxlen=lines))
    except OSError:
        return []


class LogFollower:
    """Reads the lines that are appended to a file from now on, like `tail -F`. It continues after a rotation."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._offset = self.start_offset = path.stat().st_size if path.exists() else 0
        self._rest = b""

    def new_lines(self) -> Iterator[str]:
        with contextlib.suppress(OSError):
            if self._path.stat().st_size < self._offset:
                self._offset, self._rest = 0, b""
            with open(self._path, "rb") as file:
                file.seek(self._offset)
                data = file.read(limits.MIB)
            self._offset += len(data)
            *whole, self._rest = (self._rest + data).split(b"\n")
            for line in whole:
                yield line.decode(errors="replace")


def follow(followers: dict[str, LogFollower]) -> Iterator[tuple[str, str]]:
    """Yield (name, line) for each line that is appended to one of the files. Never returns."""
    while True:
        for name, follower in followers.items():
            for line in follower.new_lines():
                yield name, line
        clock.sleep_ms(_FOLLOW_INTERVAL_MS)
