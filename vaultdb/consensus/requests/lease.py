"""Publishes this node's lease to the api process through shared memory (wire/lease.py). While the lease lasts, the api
process can serve linearizable reads by itself.

A node obtains a lease only while linearizable reads arrive, and only then does it decode new entries to find the keys
that they change. A workload without such reads therefore has no extra cost.
"""

from __future__ import annotations

from collections.abc import Sequence

from vaultdb.consensus.interfaces import WriteSet
from vaultdb.consensus.log.loop_writer import FAST_NS
from vaultdb.consensus.members.admission import Admission
from vaultdb.errors import BadRequest
from vaultdb.raft.messages import COMMAND, Entry
from vaultdb.raft.node import RaftNode
from vaultdb.versions import PEERS_WITH_LEASE_LENGTHS, PEERS_WITH_READ_LEASES
from vaultdb.wire.codec import unpack
from vaultdb.wire.lease import SharedLease


class LeasePublisher:
    """Asks the Raft core for a lease while the api serves reads, and publishes it with the keys of pending writes."""

    def __init__(self, raft: RaftNode, admission: Admission, shared: SharedLease | None, write_set: WriteSet) -> None:
        self._raft = raft
        self._admission = admission
        self._shared = shared
        self._write_set = write_set
        self._is_wanted = self._marks_keys = False
        self._is_disk_slow = False
        self.is_held = False
        if shared is not None:
            shared.withdraw()  # An earlier process may have left a lease behind.

    def synced(self, took_ns: int) -> None:
        """Record how long a sync of the log took.

        The holder of a read lease must confirm each entry to the leader. If syncs are fast, the normal acknowledgement
        after the sync serves as that confirmation, which saves a message for each entry.
        """
        if self._is_disk_slow != (took_ns > FAST_NS):
            self._is_disk_slow = not self._is_disk_slow
            self._tell_core()

    def update(self, now_us: int) -> None:
        """Tell the Raft core whether this node needs a lease to serve reads. Until the cluster uses a message format
        that supports read leases, only the leader gets a lease.
        """
        self._raft.vary_leases(self._admission.in_use.peers >= PEERS_WITH_LEASE_LENGTHS)
        if self._shared is not None:
            self._is_wanted = self._shared.is_wanted(now_us) and not self._admission.is_silenced
            self._marks_keys = self._is_wanted and self._admission.in_use.peers >= PEERS_WITH_READ_LEASES
            self._tell_core()
            if self.is_held and self._admission.is_silenced:
                self.publish()  # This withdraws the lease. An excluded node has no further Ready that would do so.

    def _tell_core(self) -> None:
        self._raft.want_lease(self._is_wanted, as_follower=self._marks_keys, confirm_on_receipt=self._is_disk_slow)

    def publish(self) -> None:
        """Write the current state of the lease to the memory shared with the api process.

        Call this before sending any message that confirms an entry, reveals a commit or hands over leadership.
        """
        shared = self._shared
        if shared is None:
            return
        until_us, index, entries = self._raft.take_lease()
        if not until_us:
            if self.is_held:
                self.is_held = False
                shared.withdraw()
            return
        if entries is None or (entries and not (self._marks_keys and self._mark(shared, entries))):
            shared.mark_all(index)
        self.is_held = not self._admission.is_silenced
        shared.publish(until_us if self.is_held else 0, index, self._raft.commit_index)

    def _mark(self, shared: SharedLease, entries: Sequence[Entry]) -> bool:
        """Record in `shared` which keys `entries` may change. Return False if the keys of some entry cannot be
        determined.
        """
        for entry in entries:
            if entry.kind != COMMAND:
                continue
            for _, _, _, proposal in unpack(entry.payload)[1]:
                try:
                    written = self._write_set(unpack(proposal))
                except BadRequest:
                    return False
                if written is None:
                    return False
                keys, bounds = written
                shared.mark(keys, entry.index)
                for at in range(0, len(bounds), 2):
                    shared.mark_range(bounds[at], bounds[at + 1], entry.index)
        return True
