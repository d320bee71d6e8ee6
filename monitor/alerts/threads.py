"""Starts threads for work that would block the monitor's event loop."""

from __future__ import annotations

import contextvars
import threading
from collections.abc import Callable


def start_thread(name: str, work: Callable[[], object]) -> threading.Thread:
    """Run `work` in a daemon thread that inherits the caller's logging context."""
    thread = threading.Thread(target=contextvars.copy_context().run, args=(work,), name=name, daemon=True)
    thread.start()
    return thread
