"""Limits the work of one log entry, whose commands can cost far more than their size suggests.

The limits are part of the state machine and must be deterministic. They count what commands remove and read, never what
that costs on this replica. A value that is returned counts twice, and revoking a lease counts as reading its values, up
to the limit. The first command of an entry always fits.

The api proposes a request again if none of its commands fitted, so that other clients can delay it but not make it
fail. A request with several commands is a *group*, which cannot be repeated in part without reordering it. A group is
therefore rejected as a whole if the budget is used up, and otherwise gets a full budget. An entry thus does at most
twice the work that the limits allow.
"""

from __future__ import annotations

from vaultdb import limits
from vaultdb.kv.failures import TOO_MUCH_AT_ONCE, CommandFailed

_RANGE_KEYS_MIN = 200
"""Each range deletion counts as removing this many keys in addition to those that it does remove. Even an empty range
causes work, because RocksDB has to skip recent tombstones.
"""
_LATE_GROUP_SHARE = 64
"""A group that is executed although the budget is used up may read this fraction of the limit."""


class EntryBudget:
    """Counts the bytes that the commands of the current log entry read and the keys that they remove, and limits both.

    A charge that exceeds a limit raises CommandFailed before anything is changed. Later charges against the same limit
    fail too, before they cause any work.
    """

    def __init__(self, extra_bytes: int = 0) -> None:
        self.extra_bytes = extra_bytes
        """How much more than an entry a large transaction may read. It has a budget of its own."""
        self.read_bytes = 0
        self._removals = 0
        self.prefetched_bytes = 0
        """The size of prefetched values. It never affects a result, only whether prefetching continues."""
        self._before_group = (0, 0)

    def reset(self) -> None:
        """Start the budget of a new entry."""
        self.read_bytes = self._removals = self.prefetched_bytes = 0

    @property
    def is_used_up(self) -> bool:
        return not self.may_read or self._removals > limits.ENTRY_REMOVALS_MAX

    def begin_group(self) -> None:
        """Set aside the charges so far, until `end_group`."""
        limit = limits.ENTRY_READ_BYTES_MAX
        kept_bytes = 0 if self.may_read else limit - limit // _LATE_GROUP_SHARE
        self._before_group = (self.read_bytes - kept_bytes, self._removals)
        self.read_bytes, self._removals = kept_bytes, 0

    def end_group(self) -> None:
        read_bytes, removals = self._before_group
        self.read_bytes += read_bytes
        self._removals += removals

    @property
    def may_read(self) -> bool:
        """Whether the read limit still allows another read to start."""
        return self.read_bytes <= limits.ENTRY_READ_BYTES_MAX

    @property
    def may_prefetch(self) -> bool:
        return self.read_bytes + self.prefetched_bytes <= limits.ENTRY_READ_BYTES_MAX + self.extra_bytes

    def charge_range_scan(self) -> None:
        self.charge_removals(_RANGE_KEYS_MIN)

    def charge_removals(self, keys: int = 0) -> None:
        """Count `keys` removals against the current entry's limit, and raise CommandFailed if it is exceeded.

        With 0, only check the limit.
        """
        self._removals += keys
        if self._removals > limits.ENTRY_REMOVALS_MAX:
            raise CommandFailed(TOO_MUCH_AT_ONCE)

    def charge_read(self, size_bytes: int = 0) -> None:
        """Count `size_bytes` of values against the current entry's read limit, and raise CommandFailed if it is
        exceeded.

        With 0, only check the limit before a read.
        """
        self.read_bytes += size_bytes
        if self.read_bytes > limits.ENTRY_READ_BYTES_MAX and not self.extra_bytes:
            raise CommandFailed(TOO_MUCH_AT_ONCE)


assert _RANGE_KEYS_MIN + limits.COMMAND_OPERATIONS_MAX <= limits.ENTRY_REMOVALS_MAX
