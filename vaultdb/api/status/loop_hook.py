"""Reports each iteration of a uvloop event loop to a `LoopTimer`.

asyncio has no hook for this, and a probing timer would wake an idle process. So this module calls libuv, through the
pointer that uvloop provides for extensions. A *prepare handle* runs just before the loop waits, and libuv measures how
long the loop has waited.
"""

from __future__ import annotations

import asyncio
import contextlib
import ctypes
from collections.abc import Iterator
from importlib import import_module

from vaultdb.runtime.logs import logger
from vaultdb.runtime.loop_timer import LoopTimer

_UV_METRICS_IDLE_TIME = 1
_UV_PREPARE = 9


@contextlib.contextmanager
def timed_iterations(event_loop: asyncio.AbstractEventLoop, timer: LoopTimer) -> Iterator[None]:
    """Time `event_loop`, which must be a uvloop. Leave the block before closing the loop."""
    extension = import_module("uvloop.loop")
    libuv = ctypes.PyDLL(extension.__file__)
    if not hasattr(libuv, "uv_metrics_idle_time"):
        logger("api").info("event loop iterations are not timed, because this build of uvloop does not export libuv")
        yield
        return
    unwrap = ctypes.PYFUNCTYPE(ctypes.c_void_p, ctypes.py_object, ctypes.c_char_p)(
        ("PyCapsule_GetPointer", ctypes.pythonapi)
    )
    loop = ctypes.c_void_p(unwrap(extension.libuv_get_loop_t_ptr(event_loop), None))
    idle_time_ns = libuv.uv_metrics_idle_time
    idle_time_ns.restype = ctypes.c_uint64
    libuv.uv_loop_configure(loop, _UV_METRICS_IDLE_TIME)
    idle_ns = idle_time_ns(loop)

    def before_wait(_handle: int) -> None:
        nonlocal idle_ns
        previous_ns, idle_ns = idle_ns, idle_time_ns(loop)
        timer.finish(idle_ns - previous_ns)
        timer.start()

    callback = ctypes.CFUNCTYPE(None, ctypes.c_void_p)(before_wait)
    handle = ctypes.create_string_buffer(libuv.uv_handle_size(_UV_PREPARE))
    # The handle is never freed, because libuv still uses it after `uv_close` has returned.
    ctypes.pythonapi.Py_IncRef(ctypes.py_object(handle))
    timer.install()
    libuv.uv_prepare_init(loop, handle)
    libuv.uv_prepare_start(handle, callback)
    try:
        yield
    finally:
        libuv.uv_close(handle, None)
