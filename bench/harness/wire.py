"""Delays, throttles and drops the IP packets between hosts, for `Network.separate`.

Many kernels lack netem, so a thread in wire.c carries the packets between tun devices. TCP is real, with its slow start
and its retransmissions. It needs a C compiler.
"""

from __future__ import annotations

import ctypes
import fcntl
import os
import struct
import subprocess
import tempfile
import threading
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

DEVICE = "wire"
_TUNSETIFF, _TUN_WITHOUT_HEADER = 0x400454CA, 0x1001


class Distance(NamedTuple):
    """The properties of a link, which are the same in both directions."""

    round_trip_ms: float
    mbit_per_s: float = 0
    """The bandwidth, or 0 for no limit."""
    loss_percent: float = 0


WORST_VOTER_LINK = Distance(80, 10, 0.2)
WORST_LEARNER_LINK = Distance(350, 10, 0.2)
"""The worst links that docs/operating/sites.md supports."""


class _Link(ctypes.Structure):
    _fields_ = (
        *((name, ctypes.c_double) for name in ("delay_s", "bytes_per_s", "loss", "free_s")),
        ("packets", ctypes.c_void_p * 2),
    )


def open_device() -> int:
    """Create the tun device of this thread's network namespace, and return its descriptor."""
    tun = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
    fcntl.ioctl(tun, _TUNSETIFF, struct.pack("16sH22x", DEVICE.encode(), _TUN_WITHOUT_HEADER))
    return tun


class Wire:
    """Carries packets between `tuns`, the devices of the hosts, until `close`."""

    def __init__(self, tuns: Sequence[int]) -> None:
        self._tuns = tuns
        self._links = (_Link * len(tuns) ** 2)()
        self._stop = ctypes.c_int(0)
        with tempfile.TemporaryDirectory() as directory:
            library = f"{directory}/wire.so"
            subprocess.run(
                ["cc", "-O2", "-shared", "-fPIC", "-o", library, Path(__file__).with_suffix(".c")], check=True
            )
            carry = ctypes.CDLL(library).carry
        arguments = len(tuns), (ctypes.c_int * len(tuns))(*tuns), self._links, ctypes.byref(self._stop)
        self._thread = threading.Thread(target=carry, args=arguments, daemon=True)
        self._thread.start()

    def set(self, src: int, dst: int, distance: Distance) -> None:
        link = self._links[src * len(self._tuns) + dst]
        link.delay_s = distance.round_trip_ms / 2_000
        link.bytes_per_s, link.loss = distance.mbit_per_s * 125_000, distance.loss_percent / 100

    def close(self) -> None:
        self._stop.value = 1
        self._thread.join()
        for tun in self._tuns:
            os.close(tun)
