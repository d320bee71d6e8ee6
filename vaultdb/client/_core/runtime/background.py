"""Runs a long-lived client operation in a background thread: the renewal of a lease or a cursor, the writes of a
feed, or the updates of a mirror (a local copy of a key range).
"""

from __future__ import annotations

from contextlib import closing, suppress
from typing import Any

from vaultdb.client._core.runtime.threads import ThreadEvent, start_thread
from vaultdb.client._core.steps import EventStream, ReceiveStep, SleepStep, Steps, Transport
from vaultdb.errors import VaultError


class BackgroundRunner:
    """Executes the I/O operations that a generator yields, in a daemon thread."""

    def __init__(self, steps: Steps[None], transport: Transport, name: str) -> None:
        self._transport = transport
        self._stream: EventStream | None = None
        self._stopped = ThreadEvent()
        self._steps, self._name = steps, name

    def start(self) -> None:
        """Start the thread. The caller must already be prepared to stop it, because this may be interrupted."""
        if not start_thread(self._run, self._name):
            raise RuntimeError(f"cannot start the thread {self._name!r}")

    def stop(self) -> None:
        """Tell the thread to stop, without waiting for it. This takes no lock, because the garbage collector may call
        it and could deadlock.
        """
        self._stopped.set()
        if self._stream is not None:
            self._stream.abort()

    def _run(self) -> None:
        """Execute each I/O operation that the generator yields, until it finishes or `stop` is called."""
        with closing(self._steps) as steps, suppress(StopIteration):
            step = next(steps)
            while not self._stopped.is_set:
                try:
                    result = self._wait(step) if isinstance(step, SleepStep) else step.execute(self._transport)
                except VaultError as error:
                    step = steps.throw(error)
                else:
                    step = steps.send(result)
                self._stream = step.stream if isinstance(step, ReceiveStep) else None

    def _wait(self, pause: SleepStep) -> Any:
        self._stopped.wait(pause.seconds)
