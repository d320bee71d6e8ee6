"""Replaces the parts of `threading` that an exception from a signal handler can leave locked."""

from __future__ import annotations

import _thread
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from vaultdb.runtime.interrupts import raise_if_foreign

_WAIT_S_MAX = threading.TIMEOUT_MAX / 2


class ThreadEvent:
    """An event for which one thread waits. Setting it never blocks, so a finalizer may do that too."""

    def __init__(self) -> None:
        self.is_set = False
        self._lock = threading.Lock()  # gevent may have replaced this class since this module was imported.
        self._lock.acquire()

    def set(self) -> None:
        was_set, self.is_set = self.is_set, True
        if not was_set:
            self._lock.release()

    def wait(self, timeout_s: float = _WAIT_S_MAX) -> None:
        if not self.is_set:
            self._lock.acquire(timeout=min(timeout_s, _WAIT_S_MAX))


def start_thread(target: Callable[[], object], name: str) -> bool:
    """Start a daemon thread. Return False if no more threads are available, or if the program is ending.

    `Thread.start` is called from a temporary thread, where nothing interrupts it.
    """
    thread, done = threading.Thread(target=target, name=name, daemon=True), ThreadEvent()

    def start() -> None:
        try:
            with suppress(RuntimeError):
                thread.start()
        finally:
            done.set()

    if sys.is_finalizing():
        return False
    try:
        _thread.start_new_thread(start, ())
    except RuntimeError as error:
        raise_if_foreign(error)
        return False
    done.wait()
    return thread.ident is not None


def holds_any(*locks: Any) -> bool:
    """Return whether this thread holds one of these reentrant locks."""
    return any(lock._is_owned() for lock in locks)
