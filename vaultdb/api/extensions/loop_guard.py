"""Keeps the mistakes that extensions make on the event loop from ending the api process."""

from __future__ import annotations

import asyncio
import signal
import traceback
from collections.abc import Callable, Coroutine
from types import FrameType
from typing import Any

from vaultdb.runtime.logs import logger

_CALLERS = ("vaultdb.api.http.app", "vaultdb.api.http.server.wsgi", "vaultdb.api.http.server.greenlets", __package__)
"""The modules and packages that call the code of extensions."""
_ALARMS = 4
"""A task is interrupted when this many alarms in a row find it running. One alone may follow a pause of the process."""
_INTERRUPTIONS_MAX = 3
"""A task that keeps catching the exception is left to the supervisor."""


class BlockingGuard:
    """Raises an exception in a hook or view that blocks the loop, shortly before the supervisor would kill the process.
    Typically it is waiting for a reply from this same process, which could never come.
    """

    def __init__(
        self, loop: asyncio.AbstractEventLoop, silence_timeout_ms: int, heartbeat: Callable[[], object]
    ) -> None:
        self._loop = loop
        self._timeout_s = 0.8 * silence_timeout_ms / 1000
        self._heartbeat = heartbeat
        self._task: object = None
        self._alarms = 0
        signal.signal(signal.SIGALRM, self._on_alarm)

    def postpone(self) -> None:
        """Restart the timer. Call this with every heartbeat."""
        self._task = None
        signal.setitimer(signal.ITIMER_REAL, self._timeout_s / _ALARMS, self._timeout_s / _ALARMS)

    def close(self) -> None:
        signal.setitimer(signal.ITIMER_REAL, 0)

    def _on_alarm(self, _number: int, frame: FrameType | None) -> None:
        modules = [_module_of(one) for one, _ in traceback.walk_stack(frame)]
        innermost = next((name for name in modules if name.startswith("vaultdb.api.")), "")
        task = asyncio.current_task(self._loop)
        if task is None or not innermost.startswith(_CALLERS) or innermost == modules[0]:
            return  # Never interrupt the node's own work.
        self._task, self._alarms = task, self._alarms + 1 if task is self._task else 1
        if self._alarms > _ALARMS * _INTERRUPTIONS_MAX:
            return
        self._heartbeat()
        if self._alarms % _ALARMS == 0:
            raise RuntimeError(
                f"this code blocked the node's event loop for {self._timeout_s:g} s; make blocking calls, such as those"
                " of a Client, only in requests for plain `def` views"
            )


def run_despite_exits(loop: asyncio.AbstractEventLoop, coroutine: Coroutine[Any, Any, None]) -> None:
    """Run a coroutine to its end, even if another task or a callback calls `sys.exit`, which stops the loop."""
    task = loop.create_task(coroutine)
    while not task.done():
        try:
            loop.run_until_complete(task)
        except SystemExit:
            logger("api").error("ignored a call of sys.exit on the event loop", exc_info=True)
    task.result()


def is_from_foreign_callback(error: BaseException) -> bool:
    """Return whether an exception that reached the loop was raised by a callback that is not VaultDB's."""
    packages = (_module_of(frame).partition(".")[0] for frame, _ in traceback.walk_tb(error.__traceback__))
    return next((name for name in packages if name not in ("", "asyncio", "uvloop")), "vaultdb") != "vaultdb"


def _module_of(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__", ""))
