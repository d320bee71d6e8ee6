"""Bounds the work of one entry: its commands can make the state machine do far more than their size says.

The bounds are part of the state machine: they count what commands remove and read, never what that costs this replica.
"""

from __future__ import annotations

from vaultdb import limits
from vaultdb.kv.failures import TOO_MUCH_AT_ONCE, CommandFailed

_RANGE_KEYS_MIN = 200
"""An empty range counts for so many keys: where many were removed lately, RocksDB passes over what is left of them."""


class EntryBudget:
    """Of one entry. What is over it raises Failed, before anything is changed; whatever asks after that does so too,
    and costs no work.
    """

    def __init__(self) -> None:
        self.read_bytes = 0
        self._removals = 0
        self.prefetched_bytes = 0
        """Values that were read before anybody asked for them. This decides no result, only whether that goes on."""

    def reset(self) -> None:
        """An entry begins."""
        self.read_bytes = self._removals = self.prefetched_bytes = 0

    @property
    def may_read(self) -> bool:
        """Whether `charge_read` would let somebody begin."""
        return self.read_bytes <= limits.ENTRY_READ_BYTES_MAX

    @property
    def may_prefetch(self) -> bool:
        return self.read_bytes + self.prefetched_bytes <= limits.ENTRY_READ_BYTES_MAX

    def charge_range_scan(self) -> None:
        self.charge_removals(_RANGE_KEYS_MIN)

    def charge_removals(self, keys: int = 0) -> None:
        """A range, lease or session is about to lose so many; without a number: some, which are to be counted yet."""
        self._removals += keys
        if self._removals > limits.ENTRY_REMOVALS_MAX:
            raise CommandFailed(TOO_MUCH_AT_ONCE)

    def charge_read(self, size_bytes: int = 0) -> None:
        """Values of this size were read, or are to be answered; without one: some are about to be."""
        self.read_bytes += size_bytes
        if self.read_bytes > limits.ENTRY_READ_BYTES_MAX:
            raise CommandFailed(TOO_MUCH_AT_ONCE)


assert _RANGE_KEYS_MIN + limits.COMMAND_OPERATIONS_MAX <= limits.ENTRY_REMOVALS_MAX
