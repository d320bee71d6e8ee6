"""The settings of Python's garbage collector for the processes of a node."""

from __future__ import annotations

import gc

_YOUNG_OBJECTS = 20_000


def tune_garbage_collector() -> None:
    """Make garbage collection rare, and exclude the objects created at startup, since requests create no cycles.

    A process calls this once, after it has opened everything.
    """
    gc.freeze()
    gc.set_threshold(_YOUNG_OBJECTS)
