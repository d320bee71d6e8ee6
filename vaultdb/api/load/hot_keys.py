"""Estimates which keys and prefixes are used most, from a random sample. This module does no I/O.

A request only decrements a countdown. When that passes zero, a key is sampled. The more requests there are, the rarer
that is, so both the time and the memory for the samples are bounded.
"""

from __future__ import annotations

import random
import re
from collections import Counter, deque
from collections.abc import Sequence
from typing import NamedTuple

from vaultdb import limits
from vaultdb.kv.commands import Command
from vaultdb.kv.effects import written_keys

INTERVAL_MIN = 32
"""At most one in this many keys is sampled, on average."""
SAMPLES_MAX = 256
"""The maximum number of sampled keys that are kept for each second."""
SMALL_COMMAND_BYTES_MAX = 512
"""The size up to which a command is assumed to have few keys. Such a command counts as one item when sampling, and all
its keys are recorded if it is chosen. For a larger command, each key counts as a separate item.
"""
_SAMPLES_MIN = 2
"""The minimum number of times that a key or a prefix must be sampled to be reported as frequent. Any key may be sampled
once by chance.
"""
_SEGMENTS = re.compile(rb"([/:]*[^/:]+[/:])([^/:]+[/:])?")


class _Second(NamedTuple):
    """The samples of one second."""

    keys: Counter[bytes]
    prefixes: Counter[bytes]
    interval: int
    """The average distance between two samples, in key accesses. Multiplying a sample count by it estimates the real
    count.
    """


class KeySampler:
    """Samples the keys that clients use, to find the most frequent ones. For each request, the caller subtracts the
    number of keys or commands from `countdown`. If that makes it negative, the caller calls `sample` or
    `sample_commands`.
    """

    __slots__ = ("_random", "_samples", "_scale", "_seconds", "countdown")

    def __init__(self) -> None:
        self.countdown = 0
        """The number of keys that are skipped before the next sample."""
        self._random = random.Random(0)
        self._scale = 1
        """The current average distance between two sampled keys, as a multiple of INTERVAL_MIN."""
        self._samples: list[bytes] = []
        self._seconds: deque[_Second] = deque(maxlen=limits.LOAD_WINDOW_S)

    def sample(self, keys: Sequence[bytes]) -> None:
        """Record a sample of `keys`. The caller has just subtracted their number from `countdown`, whose negative value
        now selects the key to record.
        """
        while self.countdown < 0:
            self._add((keys[self.countdown],))

    def sample_commands(self, written: Sequence[Command], size_bytes: int) -> None:
        """Record a sample of the keys that these commands write. The caller has just subtracted the number of commands
        from `countdown`. Call this if `countdown` is now negative, or if the average size of the commands exceeds
        SMALL_COMMAND_BYTES_MAX.
        """
        if size_bytes <= SMALL_COMMAND_BYTES_MAX * len(written):
            while self.countdown < 0:
                self._add(written_keys(written[self.countdown]))
        else:
            keys = [key for command in written for key in written_keys(command)]
            self.countdown += len(written) - len(keys)
            self.sample(keys)

    def end_second(self) -> None:
        samples, self._samples = self._samples, []
        keys = Counter(key for key in samples if len(key) <= limits.KEY_BYTES_MAX and not key.startswith(b"\x00"))
        prefixes: Counter[bytes] = Counter()
        for key, count in keys.items():
            if (segments := _SEGMENTS.match(key)) is not None:
                for prefix in {segments[1], segments[0]}:
                    prefixes[prefix] += count
        self._seconds.append(_Second(keys, prefixes, INTERVAL_MIN * self._scale))
        self._scale = min(self._scale, 1 + 2 * self._scale * len(samples) // SAMPLES_MAX)
        self.countdown = min(self.countdown, 2 * INTERVAL_MIN * self._scale)

    def estimates(self, *, of_prefixes: bool) -> dict[bytes, int]:
        """Estimate how often each frequent key, or each frequent prefix, was used in the last `limits.LOAD_WINDOW_S`
        seconds.
        """
        seconds = [(second.prefixes if of_prefixes else second.keys, second.interval) for second in self._seconds]
        samples: Counter[bytes] = Counter()
        for counts, _ in seconds:
            samples.update(counts)
        return {
            name: sum(counts[name] * interval for counts, interval in seconds)
            for name, count in samples.most_common(2 * limits.LOAD_KEY_ROWS_MAX)
            if count >= _SAMPLES_MIN
        }

    def _add(self, keys: Sequence[bytes]) -> None:
        self._samples += keys
        while len(self._samples) > SAMPLES_MAX:
            self._samples = [key for key in self._samples if self._random.getrandbits(1)]
            self._scale *= 2
        # The distance between samples is random, so that it cannot coincide with a cycle of the requests.
        self.countdown += 1 + int(self._random.random() * (2 * INTERVAL_MIN * self._scale - 1))
