"""Runs a long-lived client operation in a background thread: the renewal of a lease or a cursor, the writes of a
feed, or the updates of a mirror (a local copy of a key range).
"""

from __future__ import annotations

import queue
import threading
from contextlib import closing, suppress
from typing import Any

from vaultdb.client._core.steps import EventStream, ReceiveStep, SleepStep, Steps, Transport
from vaultdb.errors import VaultError


class BackgroundRunner:
    """Executes the I/O operations that a generator yields, in a daemon thread that starts immediately."""

    def __init__(self, steps: Steps[None], transport: Transport, name: str) -> None:
        self._transport = transport
        self._stream: EventStream | None = None
        self._is_stopped = False
        self._wake: queue.SimpleQueue[None] = queue.SimpleQueue()
        threading.Thread(target=self._run, args=(steps,), name=name, daemon=True).start()

    def stop(self) -> None:
        """Tell the thread to stop, without waiting for it. This takes no lock, because the garbage collector may call
        it and could deadlock.
        """
        self._is_stopped = True
        self._wake.put(None)
        if self._stream is not None:
            self._stream.abort()

    def _run(self, steps: Steps[None]) -> None:
        """Execute each I/O operation that the generator yields, until it finishes or `stop` is called."""
        with closing(steps), suppress(StopIteration):
            step = next(steps)
            while not self._is_stopped:
                try:
                    result = self._wait(step) if isinstance(step, SleepStep) else step.execute(self._transport)
                except VaultError as error:
                    step = steps.throw(error)
                else:
                    step = steps.send(result)
                self._stream = step.stream if isinstance(step, ReceiveStep) else None

    def _wait(self, pause: SleepStep) -> Any:
        with suppress(queue.Empty):
            return self._wake.get(timeout=pause.seconds)
