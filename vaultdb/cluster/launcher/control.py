"""The launcher's control socket: a Unix stream socket in its private runtime directory, with one JSON line each way.

Requests are {"command": "stop"} and {"command": "restart" | "leave_down", "node": name}. After "leave_down", the node
is not restarted when it is killed. A restart with "settings" reloads the configuration (see config_reload.py).

The reply is {"ok": true | false, "text": message}.
"""

from __future__ import annotations

import contextlib
import json
import socket
from pathlib import Path
from typing import Any

from vaultdb import limits
from vaultdb.cluster import record
from vaultdb.config import Config
from vaultdb.errors import IoFailed, Unavailable
from vaultdb.runtime.disks import file_id

_LINE_BYTES_MAX = 64 * limits.KIB
_CLIENT_TIMEOUT_S = 1.0
_BACKLOG = 16


def socket_path(config: Config) -> Path:
    return record.runtime_dir(config) / "control"


class ControlRequest:
    """One request on the control socket. Its handler must call `reply` exactly once."""

    def __init__(self, connection: socket.socket, body: dict[str, Any]) -> None:
        self._connection = connection
        self.command = str(body.get("command"))
        self.node = str(body.get("node"))
        self.settings: dict[str, Any] | None = body.get("settings")

    def reply(self, ok: bool, text: str) -> None:
        with contextlib.suppress(OSError):  # the client may be gone
            self._connection.sendall(json.dumps({"ok": ok, "text": text}).encode() + b"\n")
        self._connection.close()

    def close(self) -> None:
        self._connection.close()


class ControlServer:
    """The launcher's listening socket.

    An existing socket file is removed. It can only have been left by a dead launcher, because the directory is private
    and this launcher holds the lock.
    """

    def __init__(self, path: Path) -> None:
        path.unlink(missing_ok=True)
        self._path = path
        self._listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        try:
            self._listener.bind(str(path))
        except OSError as error:
            self._listener.close()
            raise IoFailed(f"{path}: {error.strerror}") from error
        self.file_id = file_id(path)
        self._listener.listen(_BACKLOG)
        self._listener.setblocking(False)

    def fileno(self) -> int:
        return self._listener.fileno()

    def accept(self) -> ControlRequest | None:
        """Return the next request, or None if no client is waiting or its data is invalid. Reads time out after a
        second.
        """
        try:
            connection, _ = self._listener.accept()
        except OSError:
            return None
        connection.settimeout(_CLIENT_TIMEOUT_S)
        try:
            body = json.loads(_read_line(connection))
        except (OSError, ValueError):
            connection.close()
            return None
        return ControlRequest(connection, body if isinstance(body, dict) else {})

    def close(self) -> None:
        """Close the descriptor but keep the socket file, so that forked children can call this too."""
        self._listener.close()

    def remove(self) -> None:
        self.close()
        self._path.unlink(missing_ok=True)


def send_command(
    config: Config, command: str, *, timeout_ms: int, node: str | None = None, settings: dict[str, Any] | None = None
) -> str:
    """Send a command to the launcher, and return the text of its reply.

    Raises Unavailable if the launcher refuses, is not running or does not answer.
    """
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as connection:
        connection.settimeout(timeout_ms / 1000)
        try:
            connection.connect(str(socket_path(config)))
            connection.sendall(json.dumps({"command": command, "node": node, "settings": settings}).encode() + b"\n")
            answer = json.loads(_read_line(connection))
        except FileNotFoundError as error:
            raise Unavailable("no launcher is running here; start the cluster with `vaultdb start`") from error
        except ConnectionRefusedError as error:
            raise Unavailable("the launcher is no longer running; start the cluster with `vaultdb start`") from error
        except (OSError, ValueError) as error:
            problem = f"cannot communicate with the launcher: {getattr(error, 'strerror', None) or error}"
            if isinstance(error, TimeoutError):
                problem = f"the launcher did not respond within {timeout_ms / 1000:g} s"
            raise Unavailable(f"{problem}; check the state of the nodes with `vaultdb status`") from error
    if not answer.get("ok"):
        raise Unavailable(str(answer.get("text")))
    return str(answer.get("text"))


def _read_line(connection: socket.socket) -> bytes:
    line = b""
    while not line.endswith(b"\n"):
        part = connection.recv(_LINE_BYTES_MAX)
        line += part
        if not part:
            raise ValueError("the connection was closed unexpectedly")
        if len(line) > _LINE_BYTES_MAX:
            raise ValueError(f"its message exceeds the limit of {_LINE_BYTES_MAX} bytes")
    return line
