"""Recognizes the exceptions and calls that come from outside the running code, such as from a signal handler.

CPython runs a handler when a function starts, when a loop repeats, and during or after a call of anything but a Python
function. It runs none between assignments, or while Python functions return. The client relies on that:

- Related fields are computed first, and then assigned without a call in between.
- An iterator advances as the last thing before it returns an item.
- A `finally` block starts with an assignment or a built-in method, or else repeats its work if it is interrupted.

tests/client/interrupts raises an exception at each of these points.
"""

from __future__ import annotations

import inspect
import re
import signal
import sys
from types import FrameType

_SOCKET_TIMEOUT = r"(.*The \w+ operation )?timed out"


def raise_if_foreign(error: BaseException) -> None:
    """Raise a caught exception again if it comes from a signal handler, or from a timeout of gevent or eventlet."""
    trace = error.__traceback__
    while trace is not None and (trace := trace.tb_next) is not None:
        if _is_handler(trace.tb_frame) or (trace.tb_next is None and _is_thrown(trace.tb_frame, error)):
            raise error


def is_inside_call() -> bool:
    """Return whether the current call comes from a signal handler or finalizer that has interrupted a client."""
    program: list[FrameType] = []
    frame: FrameType | None = sys._getframe(1)
    while frame is not None:
        if not str(frame.f_globals.get("__name__")).startswith("vaultdb.client."):
            program.append(frame)
        elif program:
            return any(
                one.f_code.co_qualname.endswith(("__del__", "finalize.__call__")) or _is_handler(one) for one in program
            )
        frame = frame.f_back
    return False


def _is_handler(frame: FrameType) -> bool:
    """A handler has the interrupted frame as an argument. If it has deleted that, it is found by its registration."""
    names, rest, _, values = inspect.getargvalues(frame)
    if any(name not in values for name in (*names, rest) if name):
        return any(getattr(signal.getsignal(one), "__code__", None) is frame.f_code for one in signal.valid_signals())
    others = values[rest] if rest and type(values[rest]) is tuple else ()
    return frame.f_back is not None and any(one is frame.f_back for one in (*map(values.get, names), *others))


def _is_thrown(origin: FrameType, error: BaseException) -> bool:
    """Return whether an exception was thrown into a waiting greenlet, by anything but the socket that it waits for."""
    code = origin.f_code
    if not code.co_name.endswith("switch") or not re.search(r"\b(gevent|eventlet)/", code.co_filename):
        return False
    return not (isinstance(error, OSError) and (error.errno or re.fullmatch(_SOCKET_TIMEOUT, str(error))))
