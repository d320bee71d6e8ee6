"""Defines fuzz targets. A target is a function that passes arbitrary bytes to one parser, and checks the result against
the parser's guarantees. Any exception counts as a failure.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from zlib import crc32

Check = Callable[[bytes], None]


@dataclass(frozen=True)
class Target:
    check: Check
    """The target function. Its docstring says what is parsed and what must hold, and `--list` prints it."""
    seeds: Sequence[bytes]
    """Valid inputs, produced by the real encoder where there is one."""
    words: Sequence[bytes]
    """The fuzzer's dictionary: byte strings that have a meaning in this format."""
    weight: int
    """The target's relative share of the fuzzing time. Parsers of untrusted input get more."""


TARGETS: dict[str, Target] = {}
"""All targets by name. It is complete once `tests.fuzzing.table` has been imported."""


def target(seeds: Sequence[bytes], words: Sequence[bytes] = (), weight: int = 1) -> Callable[[Check], Check]:
    """Register the decorated function in TARGETS under its name."""

    def enter(check: Check) -> Check:
        assert check.__name__ not in TARGETS
        TARGETS[check.__name__] = Target(check, seeds, words, weight)
        return check

    return enter


def cut(data: bytes) -> list[bytes]:
    """Split `data` into up to three pieces. The split points are a hash of the data, so they vary but are
    reproducible.
    """
    begin, end = sorted(crc32(data, start) % (len(data) + 1) for start in (1, 2))
    return [piece for piece in (data[:begin], data[begin:end], data[end:]) if piece]


def shortened(check: Check, data: bytes) -> bytes:
    """Minimize a failing input, by removing the parts that are not needed for the failure."""

    def is_fault(data: bytes) -> bool:
        try:
            check(data)
        except Exception:  # noqa: BLE001  whichever it is
            return True
        return False

    size = len(data) // 2
    while size:
        for at in range(len(data) - size, -1, -size):
            if is_fault(without := data[:at] + data[at + size :]):
                data = without
        size //= 2
    return data
