"""The only module that reads a clock.

`monotonic_ns` is CLOCK_MONOTONIC. All processes of a machine share it, so a deadline can be sent between the processes
of a node, but never between nodes.

The wall clock is used for timestamps and as the start of a new cluster's log time (consensus/requests/log_time.py).
Safety never depends on it.

`boot_ns` is CLOCK_BOOTTIME where that exists. It keeps running while the machine is suspended, so a lease has expired
when the machine wakes up. Never compare it with `monotonic_ns`.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import partial

NS_PER_US = 1_000
NS_PER_MS = 1_000_000
NS_PER_S = 1_000_000_000

monotonic_ns = time.monotonic_ns
wall_ns = time.time_ns
thread_cpu_ns = time.thread_time_ns
_BOOT_CLOCK = getattr(time, "CLOCK_BOOTTIME", getattr(time, "CLOCK_MONOTONIC", None))
boot_ns: Callable[[], int] = monotonic_ns if _BOOT_CLOCK is None else partial(time.clock_gettime_ns, _BOOT_CLOCK)
"""Returns the nanoseconds of a monotonic clock that also runs while the machine is suspended."""


def wall_ms() -> int:
    """Milliseconds since the Unix epoch."""
    return time.time_ns() // NS_PER_MS


def deadline_after_ms(timeout_ms: float) -> int:
    """Return the value that `monotonic_ns` will have in `timeout_ms`."""
    return time.monotonic_ns() + int(timeout_ms * NS_PER_MS)


def ms_until(deadline_ns: int) -> float:
    """Milliseconds left until `deadline_ns`; negative when it has passed."""
    return (deadline_ns - time.monotonic_ns()) / NS_PER_MS


def sleep_ms(duration_ms: float) -> None:
    """Block this thread. Only the supervisor, launcher, demo and client may do so, never code that serves requests."""
    time.sleep(duration_ms / 1000)
