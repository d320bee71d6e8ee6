"""Records in a node's data directory how often it was started recently, and how it last ended.

It counts starts of the whole node, and restarts of single processes after an unexpected exit. A node that is killed
cannot record that, so its next start does.

A thread writes the record, because the supervisor must be able to restart processes even while the disk hangs.
"""

from __future__ import annotations

import contextlib
import threading
from pathlib import Path
from typing import Any

from vaultdb.errors import ExitCode
from vaultdb.runtime.clock import wall_ms
from vaultdb.supervisor import status
from vaultdb.supervisor.policy import exit_name

FILE_NAME = "starts.json"
_HOUR_MS = 3_600_000
STARTS_MAX = 200
"""The most starts that are recorded. Older ones are dropped."""
_WRITE_TIMEOUT_S = 1
"""How long a stopping node waits for its last record to be written."""


class StartHistory:
    """The recent starts and the last exit of a node, which are kept in `starts.json`."""

    def __init__(self, directory: Path, boot: str | None) -> None:
        """Load the record in `directory`. `boot` is the machine's current boot id, or None if it has none."""
        self._path = directory / FILE_NAME
        self._lock = threading.Lock()
        self._writer: threading.Thread | None = None
        self._unwritten: dict[str, Any] | None = None
        self._boot = boot
        found = status.read(self._path) or {}
        times = found.get("started_ms")
        self._started_ms = [time for time in times if type(time) is int] if isinstance(times, list) else []
        end = found.get("last_end")
        self._last_end: str | None = end if isinstance(end, str) else None
        if found.get("is_running"):
            self._last_end = "SIGKILL" if found.get("boot") == boot else "the machine went down"

    def started(self) -> None:
        self._started_ms.append(wall_ms())
        self._write(is_running=True)

    def process_ended(self, exit_code: int) -> None:
        self._last_end = exit_name(exit_code)
        self._write(is_running=True)

    def node_ended(self, exit_code: int) -> None:
        self._last_end = "stopped" if exit_code == ExitCode.CLEAN else exit_name(exit_code)
        self._write(is_running=False)
        self.wait()

    def wait(self) -> None:
        """Wait until the record is written, or give up after a second if the disk hangs."""
        if (writer := self._writer) is not None:
            writer.join(_WRITE_TIMEOUT_S)

    def stats(self) -> dict[str, Any]:
        """Return the number of starts in the last hour and the cause of the last exit, for /status."""
        return {"last_hour": len(self._recent()), "last_end": self._last_end}

    def _recent(self) -> list[int]:
        now_ms = wall_ms()
        return [time for time in self._started_ms[-STARTS_MAX:] if 0 <= now_ms - time < _HOUR_MS]

    def _write(self, *, is_running: bool) -> None:
        self._started_ms = self._recent()
        record = {"started_ms": self._started_ms, "last_end": self._last_end, "is_running": is_running}
        with self._lock:
            self._unwritten = record | {"boot": self._boot}
            if self._writer is None:
                writer = threading.Thread(target=self._write_newest, daemon=True)
                with contextlib.suppress(RuntimeError):  # no more threads allowed; the next record includes this one
                    writer.start()
                    self._writer = writer

    def _write_newest(self) -> None:
        while True:
            with self._lock:
                record, self._unwritten = self._unwritten, None
                if record is None:
                    self._writer = None
                    return
            status.write(self._path, record)
