"""Named points at which a test can kill the process, as kill -9 would. Production code never arms them.

    VDB_FAILPOINT=<name>:<file>

A process that reaches the point deletes the file and kills itself. If the file does not exist, nothing happens. Exactly
one process therefore dies, once, even if several share the environment or are restarted.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Callable

ENVIRONMENT = "VDB_FAILPOINT"

armed: dict[str, Callable[[], None]] = {}
"""The action of each armed failpoint, by name. Tests in the same process can register their own."""


def reach(name: str) -> None:
    """Run the action of the failpoint `name`, if it is armed."""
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
