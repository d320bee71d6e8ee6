"""Members announce their public keys to each other, so that keys are rotated through the replicated member list (the
roster) instead of through files.

A node announces the key that it uses, and the one in its key file for its next start. The leader adds both to the
roster (reconciler.py). The node can then restart with the new key, after which the old one is retired on all nodes at
the same log index.

A node also announces the keys of the other members. A node whose log lags may not know the leader's key, and must
accept the leader's connection in order to catch up.
"""

from __future__ import annotations

from collections.abc import Sequence

from vaultdb.consensus.interfaces import Peers
from vaultdb.consensus.peers.format import PublicKeys
from vaultdb.consensus.peers.keys import PeerKeys, is_key
from vaultdb.consensus.peers.roster import UNFORMED, Roster
from vaultdb.raft.messages import NodeId
from vaultdb.runtime.logs import logger
from vaultdb.versions import PEERS_WITH_KEYS

_KEYS_PER_NODE_MAX = 2


class KeyExchange:
    """Exchanges the public keys of the members. It does nothing if nodes have no keys."""

    def __init__(self, me: NodeId, peers: Peers, keys: PeerKeys | None) -> None:
        self._id = me
        self._peers = peers
        self._keys = keys
        self._index = 0
        self._roster = UNFORMED
        """The member list of the newest committed membership, which is at the log index `_index`."""
        self._local_keys = () if keys is None else keys.local_keys
        self._announced: dict[NodeId, tuple[int, Sequence[str]]] = {}
        """For each member, the log index of the membership that it knew, and the public keys that it last announced."""

    @property
    def announced(self) -> dict[NodeId, Sequence[str]]:
        """The public keys of each member that has announced them since the last membership change.

        Older announcements are left out because they may be out of date. Acting on them could revoke a key that a
        disconnected node is about to use.
        """
        if self._keys is None:
            return {}
        return {node: keys for node, (index, keys) in self._announced.items() if index >= self._index} | {
            self._id: self._local_keys
        }

    def keys_in_file(self, name: str) -> Sequence[str]:
        """Return the public keys that this node's file of peer keys lists for the node called `name`.

        The result is empty if connections between nodes are not encrypted.
        """
        return () if self._keys is None else self._keys.keys_in_file(name)

    def membership_changed(self, index: int, roster: Roster, committed_roster: Roster | None) -> None:
        """Update the trusted public keys after a change of the membership.

        `roster` is the member list of the newest membership, at `index`. `committed_roster` is that of the committed
        membership, or None if the two memberships are the same.
        """
        if self._keys is None:
            return
        self._keys.membership_changed(index, roster, *([] if committed_roster is None else [committed_roster]))
        if committed_roster is not None:
            return
        member, before = roster.members.get(self._id), self._roster.members.get(self._id)
        self._index, self._roster = index, roster
        new = self._local_keys[1:]
        if new and member is not None and {*new} <= {*member.keys} and (before is None or before.keys != member.keys):
            logger("consensus").info("the new key of this node is registered; restart the node to use it", key=new[0])
        self._broadcast()

    def reload(self) -> None:
        """Reload the key files, and announce this node's keys if they have changed."""
        if self._keys is None:
            return
        self._keys.reload()
        if self._local_keys != self._keys.local_keys:
            self._local_keys = self._keys.local_keys
            self._broadcast()

    def _broadcast(self) -> None:
        for peer in self._peers.connected:
            self.send_to(peer)

    def send_to(self, peer: NodeId) -> None:
        """Send the public keys of all members to `peer`. This is done on every new connection and whenever the keys
        change.
        """
        if self._keys is not None and self._roster.versions.peers >= PEERS_WITH_KEYS:
            others = {node: member.keys for node, member in self._roster.members.items() if node != self._id}
            rows = [(node, key) for node, keys in {**others, self._id: self._local_keys}.items() for key in keys]
            self._peers.send(peer, PublicKeys(self._index, rows))

    def on_public_keys(self, src: NodeId, message: PublicKeys, *, is_member: bool) -> None:
        """Record the public keys that the peer `src` has announced for itself and for the other members.

        `is_member` says whether `src` is a fully trusted member. Only then may its own keys later enter the replicated
        member list.
        """
        if self._keys is None or not all(is_key(key) for _, key in message.keys):
            return
        keys: dict[NodeId, list[str]] = {}
        for node, key in message.keys:
            keys.setdefault(node, []).append(key)
        if is_member and src in keys:
            self._announced[src] = message.index, keys[src][:_KEYS_PER_NODE_MAX]
        self._keys.on_member_keys(message.index, keys)
