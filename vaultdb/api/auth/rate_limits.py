"""The limits of a token, and the token buckets that enforce its rates on one node. This module does no I/O.

A bucket holds one second's allowance. A request is admitted while the bucket is not empty, and is then charged in full,
even if that leaves a debt. So a request of any size gets through eventually, and the average rate still holds.

The connection limit covers both protocols together. An HTTP connection beyond the limit may still renew or end a lease
or session, and is closed after that one request.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from typing import NamedTuple

from vaultdb.errors import Busy, shown
from vaultdb.kv import commands, effects
from vaultdb.kv.commands import Command
from vaultdb.runtime.clock import NS_PER_S, monotonic_ns

EXEMPT_COMMANDS = frozenset((commands.LEASE_KEEP, commands.LEASE_REVOKE, commands.SESSION_KEEP, commands.SESSION_CLOSE))
"""The commands that no limit refuses, so that a limited client can keep and release its locks and sessions."""
_UNITS = {
    "reads": "reads a second",
    "writes": "writes a second",
    "written_bytes": "written bytes a second",
    "connections": "connections",
}


class Limits(NamedTuple):
    """The limits of a token or role on each node. None stands for no limit, and 0 allows nothing."""

    reads: int | None = None
    """The maximum number of keys read per second. A page of a scan, a history query and the start of a watch also count
    as reads.
    """
    writes: int | None = None
    """The maximum number of keys written or deleted per second."""
    written_bytes: int | None = None
    """The maximum number of bytes of keys and values written per second."""
    connections: int | None = None

    def falling_back_to(self, defaults: Limits) -> Limits:
        return Limits(*(default if own is None else own for own, default in zip(self, defaults, strict=True)))

    def exceeded_by(self, other: Limits) -> dict[str, int]:
        """Return the names and values of those of these limits for which `other` allows more."""
        return {
            name: own
            for name, own, theirs in zip(self._fields, self, other, strict=True)
            if own is not None and (theirs is None or theirs > own)
        }


NO_LIMITS = Limits()


def limit_error(token: str, name: str, limit: int | None) -> Busy:
    """Return the error for a request beyond the limit `name`, which is a field of Limits."""
    return Busy(f"the token {shown(token)} is limited to {limit} {_UNITS[name]} on each node").naming(limit=name)


class _Bucket:
    """A token bucket that enforces one rate limit, such as reads per second."""

    def __init__(self, token: str, name: str, rate: int, clock_ns: Callable[[], int]) -> None:
        self._balance = self._capacity = rate * NS_PER_S
        """The balance and the capacity are in billionths of a key or byte, so that refilling in many small steps causes
        no rounding errors.
        """
        self._token = token
        self._name = name
        self._rate = rate
        self._clock_ns = clock_ns
        self._filled_ns = clock_ns()

    def has_room(self) -> bool:
        now_ns = self._clock_ns()
        self._balance = min(self._capacity, self._balance + (now_ns - self._filled_ns) * self._rate)
        self._filled_ns = now_ns
        return self._balance >= NS_PER_S

    def charge(self, count: int) -> None:
        self._balance -= count * NS_PER_S

    def error(self) -> Busy:
        error = limit_error(self._token, self._name, self._rate)
        if self._rate:
            error.retry_after_s = max(1, math.ceil((NS_PER_S - self._balance) / self._capacity))
        return error


class RateLimiter:
    """Admits or refuses the reads and writes of one token."""

    def __init__(self, token: str, limits: Limits, clock_ns: Callable[[], int] | None = None) -> None:
        """`clock_ns` replaces the monotonic clock, by which the allowances are refilled."""
        self._reads, self._writes, self._written_bytes = (
            None if (rate := getattr(limits, name)) is None else _Bucket(token, name, rate, clock_ns or monotonic_ns)
            for name in ("reads", "writes", "written_bytes")
        )

    def may_read(self) -> bool:
        return self._reads is None or self._reads.has_room()

    def charge_reads(self, count: int) -> None:
        """Charge reads that have been admitted."""
        if self._reads is not None:
            self._reads.charge(count)

    def admit_reads(self, count: int) -> None:
        """Charge `count` reads, or raise Busy."""
        if self._reads is not None and not self._reads.has_room():
            raise self._reads.error()
        self.charge_reads(count)

    def admit_commands(self, proposed: Sequence[Command]) -> None:
        """Charge all of these commands, or raise Busy and charge none. A transaction is charged for the keys that it
        reads too.
        """
        reads, writes = 0, 0
        for command in proposed:
            written, read = len(effects.written_keys(command)), effects.read_count(command)
            reads, writes = reads + read, writes + (written or not read)
        if not writes:
            self.admit_reads(reads)
        else:
            size_bytes = 0 if self._written_bytes is None else sum(map(effects.written_bytes, proposed))
            self.admit_writes(writes, size_bytes, reads)

    def admit_writes(self, writes: int, size_bytes: int, reads: int = 0) -> None:
        """Charge writes and the reads that come with them, or raise Busy and charge nothing."""
        for bucket in (self._writes, self._written_bytes, self._reads if reads else None):
            if bucket is not None and not bucket.has_room():
                raise bucket.error()
        self.charge_reads(reads)
        if self._writes is not None:
            self._writes.charge(writes)
        if self._written_bytes is not None:
            self._written_bytes.charge(size_bytes)

    def refund(self, reads: int, writes: int, size_bytes: int) -> None:
        for bucket, count in ((self._reads, reads), (self._writes, writes), (self._written_bytes, size_bytes)):
            if bucket is not None:
                bucket.charge(-count)
