"""Decides which senders this node listens to: members with the disk that the cluster knows, and others in part.

A quorum is only worth something if every member still has the votes and entries that it once vouched for. So
*assertions* (votes, acknowledgements) count only if the sender is a member and its log id is the one that the roster
binds to its node id: a wiped disk has another. *Requests* for a vote and a leader's orders harm nobody, and may come
from a member that this node has not been told of yet: a newer membership, or a disk that was admitted anew (thesis
§4.2.1, etcd#10998). From an old copy of a disk, or a removed one, nothing counts; not even the vote that it would give
itself. Another cluster's frames mean nothing here.

A sender that is not a member in good standing is told so by a NOTICE, at most once a second. A node that is told so by
a member stops campaigning and voting (`is_silenced`), still follows, and says so in its status. The notice is void once
the node's own log holds a later membership that knows it well; that of an old copy lasts as long as its log.

A program that lacks a version in use (vaultdb/versions.py) would drop messages that it does not understand, so its own
do not count either. One that never named the formats that it understands may be of the first release, and is told by a
NOTICE; the others end by themselves when they hear the versions in use.

Until a cluster is formed there is nothing to compare with. A disk that is wiped before a leader has bound its
log id, and before that binding has reached the next leader, is not recognised.
"""

from __future__ import annotations

from enum import Enum, IntEnum
from typing import Any, NamedTuple

from vaultdb import versions
from vaultdb.clock import NS_PER_S
from vaultdb.consensus.conditions import Condition
from vaultdb.consensus.members.durable_positions import PositionTable
from vaultdb.consensus.members.upgrade import Speakers, check_introduction
from vaultdb.consensus.peers.format import Hello, Item, Notice, Offer, PublicKeys, Sender, Spoken
from vaultdb.consensus.peers.roster import UNFORMED, Roster, log_id_text
from vaultdb.raft.membership import Membership
from vaultdb.raft.messages import Append, Heartbeat, InstallSnapshot, NodeId, TimeoutNow, VoteRequest
from vaultdb.raft.quorum import has_quorum
from vaultdb.versions import Versions

_NOTICE_INTERVAL_NS = NS_PER_S
_SENDERS_MAX = 256
_MEMORY_NS = 10 * NS_PER_S
"""A sender that does not belong here and was not heard for so long is forgotten."""
TO_GO_ON = "`vaultdb recover` goes on with what one node still has, `vaultdb restore` with a backup (docs/backup.md)"
"""For a cluster that has lost a majority for good: it can neither remove nor add members."""


class Standing(Enum):
    MEMBER = "member"
    ASKER = "asker"
    """Its requests and its orders as a leader count, its assertions do not."""
    OUTCAST = "outcast"
    """It belongs to this cluster, but nothing that it says counts."""
    FOREIGN = "foreign"
    """It belongs to another cluster."""


class Reason(IntEnum):
    OLD_COPY = 1
    WIPED = 2
    REMOVED = 3
    TOO_OLD = 4


_CERTAIN = frozenset({Reason.OLD_COPY, Reason.TOO_OLD})
"""Reasons that hold whatever happens to the newest membership, because the versions in use are committed. A peer that
has not yet been heard to name the versions it understands repeats them when it is told that it is refused. Until then
its vote may be the one that is missing.
"""
_COUNTS: dict[Standing, frozenset[type[Item]]] = {
    Standing.ASKER: frozenset(
        {VoteRequest, Append, Heartbeat, InstallSnapshot, Offer, TimeoutNow, Hello, Spoken, PublicKeys}
    ),
    Standing.OUTCAST: frozenset({Hello, Spoken}),
    Standing.FOREIGN: frozenset(),
}
_CAMPAIGN_ITEMS = frozenset({VoteRequest, TimeoutNow})
"""A silenced node does not answer these."""


class _Judgement(NamedTuple):
    sender: Sender
    standing: Standing
    reason: Reason | None


class Admission:
    """Owns the judgement of every sender, and the notice that this node got itself."""

    def __init__(self, me: Sender, durable_positions: PositionTable) -> None:
        """`me`: how this node introduces itself, but for the cluster id."""
        self._me = me
        self._durable_positions = durable_positions
        self._membership = Membership(())
        self._index = 0
        self._roster = UNFORMED
        self._in_use = versions.FIRST
        """Once it is committed, like the next two."""
        self._cluster_id = ""
        """A leader that was cut off while it formed the cluster may have thought of another."""
        self._retired: frozenset[str] = frozenset()
        """Until their retirement is committed the cluster may need their votes, and ask for them."""
        self.speakers = Speakers(me)
        self._judged: dict[NodeId, _Judgement] = {}
        self._heard: dict[NodeId, str] = {me.src: log_id_text(me.log_id)}
        self._next_notice_ns: dict[NodeId, int] = {}
        self._notice: Notice | None = None
        self._foreign: dict[NodeId, tuple[str, int]] = {}
        """The nodes that belong to another cluster of this name: its id, and when they were heard last."""
        self._refusal = Condition("a node is not listened to", "a node that was not listened to is gone", level="error")
        self._intrusion = Condition(
            "a node of another cluster of the same name speaks to this one; one of them is configured wrongly",
            "a node of another cluster of the same name speaks to this one no more",
            level="error",
        )
        self._exclusion = Condition(
            "this node is not listened to, and does not vote",
            "this node is a member in good standing again",
            level="error",
        )
        self.dropped_total = 0
        """Items that did not count."""

    @property
    def me(self) -> Sender:
        return self._me._replace(cluster_id=self._cluster_id, version=self._in_use.peers)

    @property
    def in_use(self) -> Versions:
        """The versions of the shared formats that are in use, as far as this node knows."""
        return self._in_use

    @property
    def membership(self) -> Membership:
        """The membership by which senders are judged."""
        return self._membership

    @property
    def heard(self) -> dict[NodeId, str]:
        """The id of the log that each node spoke with last, this node included."""
        return self._heard

    @property
    def notice(self) -> str | None:
        """Why this node is not listened to; None while nobody says so."""
        return None if self._notice is None else self._notice.sentence

    @property
    def has_lost_data(self) -> bool:
        """Whether the others ignore this node because its directory was wiped or replaced by an old copy."""
        return self._notice is not None and self._notice.reason in (Reason.WIPED, Reason.OLD_COPY)

    @property
    def is_silenced(self) -> bool:
        return self._notice is not None

    def membership_changed(
        self, membership: Membership, index: int, roster: Roster, decided: Roster | None = None
    ) -> None:
        """The newest membership, or the newest committed one, is another. `decided`: the roster of the latter; None:
        they are one and the same.
        """
        certain = decided or roster
        self._cluster_id, self._retired, self._in_use = certain.cluster_id, frozenset(certain.retired), certain.versions
        self._membership, self._index, self._roster = membership, index, roster
        self._judged.clear()
        self._heard = {self._me.src: log_id_text(self._me.log_id)}
        if roster.cluster_id:
            known = {int(member.log_id, 16) for member in roster.members.values() if member.log_id}
            self._durable_positions.keep(known | {self._me.log_id})
        own = self._judge(self.me)
        is_removed_for_good = own.reason is Reason.REMOVED and decided is None
        if own.reason is Reason.OLD_COPY:
            self._silence(self._objection(own, self.me))  # an earlier process was told so
        elif own.reason is Reason.WIPED or is_removed_for_good:
            # Void as soon as the log no longer says so.
            self._silence(self._objection(own, self.me)._replace(index=0))
        elif own.reason is None and self._is_void(self._notice, index):
            self._notice = None

    # Senders.

    def standing(self, sender: Sender) -> Standing:
        """Cheap for a sender that has not changed."""
        judged = self._judged.get(sender.src)
        if judged is None or judged.sender != sender or self._is_unmasked(judged):
            if len(self._judged) >= _SENDERS_MAX:
                self._forget_senders()
            judged = self._judged[sender.src] = self._judge(sender)
            if judged.standing in (Standing.MEMBER, Standing.ASKER):
                self._heard[sender.src] = log_id_text(sender.log_id)
        return judged.standing

    def said(self, sender: Sender, spoken: Spoken) -> None:
        """Take note of the formats that its program understands.

        Raises WrongRelease when this node's own program does not know those in use.
        """
        self.speakers.said(sender, spoken)
        self._judged.pop(sender.src, None)
        if self.standing(sender) is not Standing.OUTCAST:
            check_introduction(spoken)

    def _is_unmasked(self, judged: _Judgement) -> bool:
        """It runs on an old copy, but the position that shows it was heard of only after it was judged."""
        return judged.standing is not Standing.OUTCAST and self._durable_positions.is_ahead_of(judged.sender)

    def _forget_senders(self) -> None:
        """There are not so many nodes: somebody invents them."""
        self._judged.clear()
        self.speakers.keep({self._me.src, *self._membership.nodes})
        self._foreign.clear()
        self._next_notice_ns.clear()
        self._heard = {self._me.src: log_id_text(self._me.log_id)}

    def counts(self, standing: Standing, item: Item) -> bool:
        """Whether this node listens to an item from a sender of that standing. Counts those that it drops."""
        if standing is Standing.MEMBER and self._notice is None:
            return True
        is_heard = standing is Standing.MEMBER or type(item) in _COUNTS[standing]
        if standing is Standing.OUTCAST and type(item) is Notice and item.reason == Reason.TOO_OLD:
            # It is only answered with what this program understands, and two may take each other for too old.
            is_heard = True
        if self.is_silenced and type(item) in _CAMPAIGN_ITEMS:
            is_heard = False
        self.dropped_total += not is_heard
        return is_heard

    def objection(self, sender: Sender, now_ns: int, *, is_committed: bool) -> Notice | None:
        """The notice for a sender that is no member in good standing; None if there is nothing to tell, or it was told
        within the last second, or the membership that says so is not committed and may be taken back.
        """
        judged = self._judged.get(sender.src)
        if judged is None or judged.standing is Standing.MEMBER or now_ns < self._next_notice_ns.get(sender.src, 0):
            return None
        self._next_notice_ns[sender.src] = now_ns + _NOTICE_INTERVAL_NS
        if judged.standing is Standing.FOREIGN:
            self._foreign[sender.src] = (sender.cluster_id, now_ns)
            ids = {"its_cluster_id": sender.cluster_id, "cluster_id": self._cluster_id}
            self._intrusion.tell(True, now_ns, sender.src, src=sender.src, **ids)
        if judged.reason is None or not (is_committed or judged.reason in _CERTAIN):
            return None
        notice = self._objection(judged, sender)
        self._refusal.tell(True, now_ns, (sender.src, judged.reason), src=sender.src, sentence=notice.sentence)
        return notice

    def turn(self, now_ns: int) -> None:
        """Begin and end the conditions in the log."""
        if self.is_silenced:
            self._exclusion.tell(True, now_ns, sentence=self.notice)
        else:
            self._exclusion.tell(False, now_ns)
        self._refusal.lapse(now_ns, _MEMORY_NS)
        self._intrusion.lapse(now_ns, _MEMORY_NS)

    @property
    def has_lost_majority(self) -> bool:
        """So many voters speak with another disk than the cluster knows, or an old one: the rest is no majority."""
        lost = {src for src, judged in self._judged.items() if judged.reason in (Reason.WIPED, Reason.OLD_COPY)}
        return not has_quorum(self._membership.voter_sets, {*self._membership.nodes} - lost)

    def foreign(self, now_ns: int) -> list[dict[str, Any]]:
        """The nodes that spoke lately and belong to another cluster of the same name, and its id."""
        heard_after_ns = now_ns - _MEMORY_NS
        return [
            {"id": node, "cluster_id": cluster_id}
            for node, (cluster_id, at_ns) in self._foreign.items()
            if at_ns > heard_after_ns
        ]

    def _judge(self, sender: Sender) -> _Judgement:
        roster, nodes = self._roster, self._membership.nodes
        src, log_id = sender.src, log_id_text(sender.log_id)
        member = roster.members.get(src)
        if self._cluster_id and sender.cluster_id not in ("", self._cluster_id):
            return _Judgement(sender, Standing.FOREIGN, None)
        if self._lacks(sender):
            return _Judgement(sender, Standing.OUTCAST, Reason.TOO_OLD)
        if self._durable_positions.is_ahead_of(sender):
            return _Judgement(sender, Standing.OUTCAST, Reason.OLD_COPY)
        if log_id in roster.retired:
            standing = Standing.OUTCAST if log_id in self._retired else Standing.ASKER
            return _Judgement(sender, standing, Reason.REMOVED)
        # A leader or candidate has the cluster's id in its log once members have changed or were bound.
        newer = Standing.ASKER if sender.cluster_id else Standing.OUTCAST
        if nodes and src not in nodes:
            # Another log id may be of a member that this log does not reach to.
            was_member = member is not None and member.log_id == log_id
            return _Judgement(sender, newer, Reason.REMOVED if was_member else None)
        if member is not None and member.log_id not in ("", log_id):
            return _Judgement(sender, newer, Reason.WIPED)
        return _Judgement(sender, Standing.MEMBER, None)

    def _lacks(self, sender: Sender) -> str:
        """The versions in use that its program does not know."""
        return versions.lacking(self.speakers.heard(sender).newest, self._in_use)

    def _objection(self, judged: _Judgement, sender: Sender) -> Notice:
        assert judged.reason is not None
        node = f"node {sender.src}"
        when_copied = "use the command `rebuild` on its machine"
        when_wiped = f"if its data is lost, {when_copied}"
        if self.has_lost_majority:
            when_copied = when_wiped = (
                f"a majority of the voters is like that, so none can be removed or added: {TO_GO_ON}"
            )
        sentence = {
            Reason.OLD_COPY: f"{node} runs on an old copy of its data directory: it started at term"
            f" {sender.start_term}, index {sender.start_index}, and had promised more; {when_copied}",
            Reason.WIPED: f"{node} has another log (incarnation {log_id_text(sender.log_id)}) than the one"
            f" that the cluster knows it by; {when_wiped}",
            Reason.REMOVED: f"{node} is not a member of the cluster any more; stop it, or wipe its data directory and"
            " add it again",
            Reason.TOO_OLD: f"{node} runs a release that does not know {self._lacks(sender)}, which the cluster uses;"
            " install the release of the other nodes",
        }[judged.reason]
        return Notice(sender.instance_id, self._index, judged.reason, sentence)

    # This node.

    def on_notice(self, notice: Notice) -> None:
        """A member objects to this node. Only if it means this process, and knows of a later membership than this
        node's own log; or of the same one, which has removed it: then it is committed, and until it was, this node's
        log might have been needed (thesis §4.2.2).
        """
        is_news = notice.index > self._index or (notice.index == self._index and self._is_removed)
        if notice.instance_id == self._me.instance_id and (notice.reason == Reason.OLD_COPY or is_news):
            self._silence(notice)
            if notice.reason == Reason.OLD_COPY:
                self._durable_positions.condemn(self._me.log_id)

    @staticmethod
    def _is_void(notice: Notice | None, index: int) -> bool:
        """Whether the notice is older than the membership of `index`, which knows this node well."""
        return notice is not None and notice.reason != Reason.OLD_COPY and notice.index < index

    @property
    def _is_removed(self) -> bool:
        return self._judge(self.me).reason is Reason.REMOVED

    def _silence(self, notice: Notice) -> None:
        if self._notice is None or self._notice.reason != Reason.OLD_COPY:
            self._notice = notice
