"""A real single-node cluster, for tests of programs that use VaultDB."""

from __future__ import annotations

import json
import os
import shutil
import socket
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path
from typing import Self

from vaultdb import Client
from vaultdb.errors import Unavailable
from vaultdb.runtime.clock import deadline_after_ms, ms_until

_START_MS = 300_000
"""The startup timeout. Starting normally takes a second, but a busy machine may need much longer."""
_TRY_S = 1.0
_STOP_S = 30
_HOST = "127.0.0.1"
_IMPORT_ROOT = Path(__file__).parents[2]
"""The node's working directory. Python imports from it first, so a project's own modules cannot replace the node's."""


class RealNode:
    """Runs a node in a temporary directory until `close`. It listens on loopback only."""

    def __init__(self) -> None:
        """Start the node and wait until it serves requests. Raise Unavailable, with the node's log, if it does not."""
        self._directory = tempfile.TemporaryDirectory(prefix="vdb")
        directory = Path(self._directory.name)
        http_port, peer_port, native_port = _free_ports(3)
        self.address = f"http://{_HOST}:{http_port}"
        self.redis_address = (_HOST, native_port)
        """The host and port for Redis clients. The same address also answers as a Redis Sentinel, whose master is named
        "local".
        """
        self._data = directory / "data"
        self._configuration = directory / "node.toml"
        self._configuration.write_text(
            f'data_dir = {json.dumps(str(self._data))}\n[[node]]\nid = 0\nname = "node0"\nhost = "{_HOST}"\n'
            f"http_port = {http_port}\npeer_port = {peer_port}\nnative_port = {native_port}\n",
            encoding="utf-8",
        )
        self._log = directory / "log"
        self._start()

    def _start(self) -> None:
        command = [sys.executable, "-m", "vaultdb.cli", "node", "--config", str(self._configuration), "--id", "0"]
        environment = {name: value for name, value in os.environ.items() if not name.startswith("VAULTDB_")}
        with self._log.open("wb") as log:
            self._process = subprocess.Popen(command, cwd=_IMPORT_ROOT, env=environment, stdout=log, stderr=log)
        try:
            self._wait_until_serving()
        except BaseException:
            self.close()
            raise

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def reset(self) -> None:
        """Discard all keys, history, retention rules and tapes, so that revisions begin at 1 again.

        The node is restarted on an empty directory, at the same address, unless nothing has been written to it.
        """
        with Client(self.address) as client:
            if not client.snapshot("ready").revision:
                return
        self._stop()
        shutil.rmtree(self._data)
        self._start()

    def close(self) -> None:
        """Stop the node, and delete its data."""
        self._stop()
        self._directory.cleanup()

    def _stop(self) -> None:
        self._process.terminate()
        try:
            self._process.wait(_STOP_S)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()

    def _wait_until_serving(self) -> None:
        deadline_ns = deadline_after_ms(_START_MS)
        with Client(self.address, timeout_s=_TRY_S) as client:
            while True:
                try:
                    client.get("ready")
                    return
                except Unavailable as error:
                    if self._process.poll() is not None or ms_until(deadline_ns) < 0:
                        log = self._log.read_text(errors="replace")
                        raise Unavailable(f"the test node failed to start ({error}).\nIts log:\n{log}") from error


def _free_ports(count: int) -> list[int]:
    """Return distinct free ports. Each stays bound until all have been found."""
    with ExitStack() as held:
        listeners = [held.enter_context(socket.socket()) for _ in range(count)]
        for listener in listeners:
            listener.bind((_HOST, 0))
        return [int(listener.getsockname()[1]) for listener in listeners]
