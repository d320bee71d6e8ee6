"""Changes the wall clock for chosen processes only. The machine's clock is never set.

    clock = WallClock(directory / "clock", library(directory))
    subprocess.Popen(command, env={**os.environ, **clock.environment})
    clock.set_ahead(-3600)      from now on it is an hour ago for that process and its children

This uses its own C library, because libfaketime 0.9.10 breaks `time.sleep` of Python 3.11 even when told to leave the
monotonic clock alone. It needs a C compiler. Reading the clock takes no longer than without the library.
"""

from __future__ import annotations

import struct
import subprocess
from pathlib import Path

from vaultdb.runtime.clock import NS_PER_S

_SOURCE = Path(__file__).with_name("wall_clock.c")
_OFFSET = struct.Struct("=q")


def library(directory: Path) -> Path:
    """Compile the library into the directory, and return its path. Raises CalledProcessError with the compiler's
    output.
    """
    shared_object = directory / "wall_clock.so"
    command = ["cc", "-O2", "-shared", "-fPIC", "-o", str(shared_object), str(_SOURCE), "-ldl"]
    subprocess.run(command, check=True, capture_output=True)
    return shared_object


class WallClock:
    """An adjustable wall clock for the processes that are started with its `environment`."""

    def __init__(self, file: Path, library: Path) -> None:
        """`file` stores the offset from the machine's clock."""
        self._file = file
        self._file.write_bytes(_OFFSET.pack(0))
        self.environment = {"LD_PRELOAD": str(library), "WALL_CLOCK": str(file)}

    def set_ahead(self, seconds: float) -> None:
        """Set the clock ahead of the machine's clock, or behind it if `seconds` is negative."""
        with self._file.open("r+b", buffering=0) as file:
            file.write(_OFFSET.pack(int(seconds * NS_PER_S)))
