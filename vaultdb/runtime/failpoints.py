"""Named points at which a test may end the process as kill -9 would. Test-only: nothing of the product arms one.

    VDB_FAILPOINT=<name>:<file>

A process that reaches the point removes the file and kills itself; without the file nothing happens. So exactly one
process dies, once, however many of them share the environment and however often they are started again.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Callable

ENVIRONMENT = "VDB_FAILPOINT"

armed: dict[str, Callable[[], None]] = {}
"""The action at a point; tests in the same process put their own action here."""


def reach(name: str) -> None:
    """The code is at the point `name`."""
    action = armed.get(name)
    if action is not None:
        action()


def _die_once(token: str) -> None:
    try:
        os.unlink(token)
    except FileNotFoundError:
        return
    os.kill(os.getpid(), signal.SIGKILL)


def _arm(setting: str) -> None:
    name, _, token = setting.partition(":")
    armed[name] = lambda: _die_once(token)


if ENVIRONMENT in os.environ:
    _arm(os.environ[ENVIRONMENT])
