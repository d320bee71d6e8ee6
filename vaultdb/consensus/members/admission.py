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
from vaultdb.consensus.conditions import LoggedCondition
from vaultdb.consensus.members.durable_positions import PositionTable
from vaultdb.consensus.members.upgrade import PeerVersions, check_announcement
from vaultdb.consensus.peers.format import Hello, Notice, Offer, PeerItem, PublicKeys, Sender, VersionAnnouncement
from vaultdb.consensus.peers.roster import UNFORMED, Roster, log_id_text
from vaultdb.raft.membership import Membership
from vaultdb.raft.messages import Append, Heartbeat, InstallSnapshot, NodeId, TimeoutNow, VoteRequest
from vaultdb.raft.quorum import has_quorum
from vaultdb.runtime.clock import NS_PER_S
from vaultdb.versions import Versions

_NOTICE_INTERVAL_NS = NS_PER_S
_SENDERS_MAX = 256
_FORGET_AFTER_NS = 10 * NS_PER_S
"""A sender that does not belong here and was not heard for so long is forgotten."""
RECOVERY_HINT = (
    "`vaultdb recover` goes on with what one node still has, `vaultdb restore` with a backup (docs/backup.md)"
)
"""For a cluster that has lost a majority for good: it can neither remove nor add members."""


class Trust(Enum):
    MEMBER = "member"
    REQUESTS_ONLY = "asker"
    """Its requests and its orders as a leader count, its assertions do not."""
    IGNORED = "outcast"
    """It belongs to this cluster, but nothing that it says counts."""
    FOREIGN = "foreign"
    """It belongs to another cluster."""


class ExclusionReason(IntEnum):
    OLD_COPY = 1
    WIPED = 2
    REMOVED = 3
    TOO_OLD = 4


_CERTAIN = frozenset({ExclusionReason.OLD_COPY, ExclusionReason.TOO_OLD})
"""Reasons that hold whatever happens to the newest membership, because the versions in use are committed. A peer that
has not yet been heard to name the versions it understands repeats them when it is told that it is refused. Until then
its vote may be the one that is missing.
"""
_ACCEPTED_ITEMS: dict[Trust, frozenset[type[PeerItem]]] = {
    Trust.REQUESTS_ONLY: frozenset(
        {VoteRequest, Append, Heartbeat, InstallSnapshot, Offer, TimeoutNow, Hello, VersionAnnouncement, PublicKeys}
    ),
    Trust.IGNORED: frozenset({Hello, VersionAnnouncement}),
    Trust.FOREIGN: frozenset(),
}
_CAMPAIGN_ITEMS = frozenset({VoteRequest, TimeoutNow})
"""A silenced node does not answer these."""


class _Assessment(NamedTuple):
    sender: Sender
    trust: Trust
    reason: ExclusionReason | None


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
        self.peer_versions = PeerVersions(me)
        self._assessments: dict[NodeId, _Assessment] = {}
        self._log_ids: dict[NodeId, str] = {me.src: log_id_text(me.log_id)}
        self._next_notice_ns: dict[NodeId, int] = {}
        self._notice: Notice | None = None
        self._foreign: dict[NodeId, tuple[str, int]] = {}
        """The nodes that belong to another cluster of this name: its id, and when they were heard last."""
        self._refusal_condition = LoggedCondition(
            "a node is not listened to", "a node that was not listened to is gone", level="error"
        )
        self._foreign_condition = LoggedCondition(
            "a node of another cluster of the same name speaks to this one; one of them is configured wrongly",
            "a node of another cluster of the same name speaks to this one no more",
            level="error",
        )
        self._exclusion_condition = LoggedCondition(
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
    def log_ids(self) -> dict[NodeId, str]:
        """The id of the log that each node spoke with last, this node included."""
        return self._log_ids

    @property
    def notice(self) -> str | None:
        """Why this node is not listened to; None while nobody says so."""
        return None if self._notice is None else self._notice.message

    @property
    def has_lost_data(self) -> bool:
        """Whether the others ignore this node because its directory was wiped or replaced by an old copy."""
        return self._notice is not None and self._notice.reason in (ExclusionReason.WIPED, ExclusionReason.OLD_COPY)

    @property
    def is_silenced(self) -> bool:
        return self._notice is not None

    def membership_changed(
        self, membership: Membership, index: int, roster: Roster, committed_roster: Roster | None = None
    ) -> None:
        """The newest membership, or the newest committed one, is another. `committed_roster`: the roster of the latter;
        None: they are one and the same.
        """
        committed = committed_roster or roster
        self._cluster_id, self._retired, self._in_use = (
            committed.cluster_id,
            frozenset(committed.retired),
            committed.versions,
        )
        self._membership, self._index, self._roster = membership, index, roster
        self._assessments.clear()
        self._log_ids = {self._me.src: log_id_text(self._me.log_id)}
        if roster.cluster_id:
            known = {int(member.log_id, 16) for member in roster.members.values() if member.log_id}
            self._durable_positions.retain(known | {self._me.log_id})
        own = self._assess(self.me)
        is_removed_for_good = own.reason is ExclusionReason.REMOVED and committed_roster is None
        if own.reason is ExclusionReason.OLD_COPY:
            self._silence(self._make_notice(own, self.me))  # an earlier process was told so
        elif own.reason is ExclusionReason.WIPED or is_removed_for_good:
            # Void as soon as the log no longer says so.
            self._silence(self._make_notice(own, self.me)._replace(index=0))
        elif own.reason is None and self._is_obsolete(self._notice, index):
            self._notice = None

    # Senders.

    def trust_of(self, sender: Sender) -> Trust:
        """Cheap for a sender that has not changed."""
        assessment = self._assessments.get(sender.src)
        if assessment is None or assessment.sender != sender or self._is_found_stale(assessment):
            if len(self._assessments) >= _SENDERS_MAX:
                self._forget_senders()
            assessment = self._assessments[sender.src] = self._assess(sender)
            if assessment.trust in (Trust.MEMBER, Trust.REQUESTS_ONLY):
                self._log_ids[sender.src] = log_id_text(sender.log_id)
        return assessment.trust

    def on_versions(self, sender: Sender, announcement: VersionAnnouncement) -> None:
        """Take note of the formats that its program understands.

        Raises WrongRelease when this node's own program does not know those in use.
        """
        self.peer_versions.on_announcement(sender, announcement)
        self._assessments.pop(sender.src, None)
        if self.trust_of(sender) is not Trust.IGNORED:
            check_announcement(announcement)

    def _is_found_stale(self, assessment: _Assessment) -> bool:
        """It runs on an old copy, but the position that shows it was heard of only after it was judged."""
        return assessment.trust is not Trust.IGNORED and self._durable_positions.is_ahead_of(assessment.sender)

    def _forget_senders(self) -> None:
        """There are not so many nodes: somebody invents them."""
        self._assessments.clear()
        self.peer_versions.retain({self._me.src, *self._membership.nodes})
        self._foreign.clear()
        self._next_notice_ns.clear()
        self._log_ids = {self._me.src: log_id_text(self._me.log_id)}

    def accepts(self, trust: Trust, item: PeerItem) -> bool:
        """Whether this node listens to an item from a sender of that standing. Counts those that it drops."""
        if trust is Trust.MEMBER and self._notice is None:
            return True
        is_accepted = trust is Trust.MEMBER or type(item) in _ACCEPTED_ITEMS[trust]
        if trust is Trust.IGNORED and type(item) is Notice and item.reason == ExclusionReason.TOO_OLD:
            # It is only answered with what this program understands, and two may take each other for too old.
            is_accepted = True
        if self.is_silenced and type(item) in _CAMPAIGN_ITEMS:
            is_accepted = False
        self.dropped_total += not is_accepted
        return is_accepted

    def notice_for(self, sender: Sender, now_ns: int, *, is_committed: bool) -> Notice | None:
        """The notice for a sender that is no member in good standing; None if there is nothing to tell, or it was told
        within the last second, or the membership that says so is not committed and may be taken back.
        """
        assessment = self._assessments.get(sender.src)
        if assessment is None or assessment.trust is Trust.MEMBER or now_ns < self._next_notice_ns.get(sender.src, 0):
            return None
        self._next_notice_ns[sender.src] = now_ns + _NOTICE_INTERVAL_NS
        if assessment.trust is Trust.FOREIGN:
            self._foreign[sender.src] = (sender.cluster_id, now_ns)
            ids = {"its_cluster_id": sender.cluster_id, "cluster_id": self._cluster_id}
            self._foreign_condition.report(True, now_ns, sender.src, src=sender.src, **ids)
        if assessment.reason is None or not (is_committed or assessment.reason in _CERTAIN):
            return None
        notice = self._make_notice(assessment, sender)
        self._refusal_condition.report(
            True, now_ns, (sender.src, assessment.reason), src=sender.src, sentence=notice.message
        )
        return notice

    def update(self, now_ns: int) -> None:
        """Begin and end the conditions in the log."""
        if self.is_silenced:
            self._exclusion_condition.report(True, now_ns, sentence=self.notice)
        else:
            self._exclusion_condition.report(False, now_ns)
        self._refusal_condition.expire(now_ns, _FORGET_AFTER_NS)
        self._foreign_condition.expire(now_ns, _FORGET_AFTER_NS)

    @property
    def has_lost_majority(self) -> bool:
        """So many voters speak with another disk than the cluster knows, or an old one: the rest is no majority."""
        lost = {
            src
            for src, assessment in self._assessments.items()
            if assessment.reason in (ExclusionReason.WIPED, ExclusionReason.OLD_COPY)
        }
        return not has_quorum(self._membership.voter_sets, {*self._membership.nodes} - lost)

    def foreign(self, now_ns: int) -> list[dict[str, Any]]:
        """The nodes that spoke lately and belong to another cluster of the same name, and its id."""
        heard_after_ns = now_ns - _FORGET_AFTER_NS
        return [
            {"id": node, "cluster_id": cluster_id}
            for node, (cluster_id, at_ns) in self._foreign.items()
            if at_ns > heard_after_ns
        ]

    def _assess(self, sender: Sender) -> _Assessment:
        roster, nodes = self._roster, self._membership.nodes
        src, log_id = sender.src, log_id_text(sender.log_id)
        member = roster.members.get(src)
        if self._cluster_id and sender.cluster_id not in ("", self._cluster_id):
            return _Assessment(sender, Trust.FOREIGN, None)
        if self._missing_versions(sender):
            return _Assessment(sender, Trust.IGNORED, ExclusionReason.TOO_OLD)
        if self._durable_positions.is_ahead_of(sender):
            return _Assessment(sender, Trust.IGNORED, ExclusionReason.OLD_COPY)
        if log_id in roster.retired:
            trust = Trust.IGNORED if log_id in self._retired else Trust.REQUESTS_ONLY
            return _Assessment(sender, trust, ExclusionReason.REMOVED)
        # A leader or candidate has the cluster's id in its log once members have changed or were bound.
        newer = Trust.REQUESTS_ONLY if sender.cluster_id else Trust.IGNORED
        if nodes and src not in nodes:
            # Another log id may be of a member that this log does not reach to.
            was_member = member is not None and member.log_id == log_id
            return _Assessment(sender, newer, ExclusionReason.REMOVED if was_member else None)
        if member is not None and member.log_id not in ("", log_id):
            return _Assessment(sender, newer, ExclusionReason.WIPED)
        return _Assessment(sender, Trust.MEMBER, None)

    def _missing_versions(self, sender: Sender) -> str:
        """The versions in use that its program does not know."""
        return versions.describe_unsupported(self.peer_versions.program_of(sender).newest, self._in_use)

    def _make_notice(self, assessment: _Assessment, sender: Sender) -> Notice:
        assert assessment.reason is not None
        node = f"node {sender.src}"
        when_copied = "use the command `rebuild` on its machine"
        when_wiped = f"if its data is lost, {when_copied}"
        if self.has_lost_majority:
            when_copied = when_wiped = (
                f"a majority of the voters is like that, so none can be removed or added: {RECOVERY_HINT}"
            )
        message = {
            ExclusionReason.OLD_COPY: f"{node} runs on an old copy of its data directory: it started at term"
            f" {sender.start_term}, index {sender.start_index}, and had promised more; {when_copied}",
            ExclusionReason.WIPED: f"{node} has another log (incarnation {log_id_text(sender.log_id)}) than the one"
            f" that the cluster knows it by; {when_wiped}",
            ExclusionReason.REMOVED: f"{node} is not a member of the cluster any more; stop it, or wipe its data directory and"
            " add it again",
            ExclusionReason.TOO_OLD: f"{node} runs a release that does not know {self._missing_versions(sender)}, which the cluster uses;"
            " install the release of the other nodes",
        }[assessment.reason]
        return Notice(sender.instance_id, self._index, assessment.reason, message)

    # This node.

    def on_notice(self, notice: Notice) -> None:
        """A member objects to this node. Only if it means this process, and knows of a later membership than this
        node's own log; or of the same one, which has removed it: then it is committed, and until it was, this node's
        log might have been needed (thesis §4.2.2).
        """
        is_newer = notice.index > self._index or (notice.index == self._index and self._is_removed)
        if notice.instance_id == self._me.instance_id and (notice.reason == ExclusionReason.OLD_COPY or is_newer):
            self._silence(notice)
            if notice.reason == ExclusionReason.OLD_COPY:
                self._durable_positions.mark_old_copy(self._me.log_id)

    @staticmethod
    def _is_obsolete(notice: Notice | None, index: int) -> bool:
        """Whether the notice is older than the membership of `index`, which knows this node well."""
        return notice is not None and notice.reason != ExclusionReason.OLD_COPY and notice.index < index

    @property
    def _is_removed(self) -> bool:
        return self._assess(self.me).reason is ExclusionReason.REMOVED

    def _silence(self, notice: Notice) -> None:
        if self._notice is None or self._notice.reason != ExclusionReason.OLD_COPY:
            self._notice = notice
