"""Decides which senders this node trusts: members whose disk the cluster knows, and to a limited extent others.

A quorum is only meaningful if every member still has the votes and entries that it acknowledged. So *assertions*
(votes, acknowledgements) are accepted only from a member whose log id is the one that the roster binds to its node id;
a wiped disk has a different one. Vote *requests* and a leader's messages are harmless, and may come from a member that
this node does not know yet, because of a newer membership or a readmitted disk (thesis §4.2.1, etcd#10998). Nothing is
accepted from an old copy of a disk or from a removed node, not even its vote for itself. Frames of another cluster are
ignored.

A sender that is not a member in good standing gets a NOTICE, at most once a second. A node that receives one from a
member stops campaigning and voting (`is_silenced`), keeps following, and shows the notice in its status. The notice
expires once the node's own log has a later membership in which it is in good standing. The notice for an old copy lasts
as long as that log.

A program that lacks a format version in use (vaultdb/versions.py) would drop messages that it does not understand, so
its own are not accepted either. One that never announced its versions may be of the first release, and gets a NOTICE.
Later releases exit by themselves when they learn the versions in use.

A node that has never seen a voter cannot tell whether it is new or wiped. So a voter counts towards a majority, even
its own, only under a log id that this node's log has recorded. Binding an id is therefore a change of the membership,
which the voters that already count must begin. Until the roster has ids, a node relies on its *founders*: itself and
the voters that it met before its log had an entry. The first leader binds exactly its founders, and acknowledges no
write until they all have its entries, so none of them can meet a wiped disk later and take it for a founder. A log of
release 0.8.0 or earlier has no founders, and counts every voter until its roster has ids.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from enum import Enum, IntEnum
from typing import Any, Final, NamedTuple, get_args

from msgspec import structs

from vaultdb import versions
from vaultdb.consensus.conditions import LoggedCondition
from vaultdb.consensus.members.durable_positions import PositionTable
from vaultdb.consensus.members.upgrade import PeerVersions, check_announcement
from vaultdb.consensus.peers.format import Hello, Notice, Offer, PeerItem, PublicKeys, Sender, VersionAnnouncement
from vaultdb.consensus.peers.roster import UNFORMED, Roster, log_id_text
from vaultdb.raft.membership import Membership
from vaultdb.raft.messages import (
    Append,
    AppendResponse,
    Heartbeat,
    HeartbeatResponse,
    InstallSnapshot,
    LeaseRequest,
    LongLeaseHeartbeat,
    NodeId,
    TimeoutNow,
    VoteRequest,
    VoteResponse,
)
from vaultdb.raft.progress import Progress
from vaultdb.raft.quorum import has_quorum
from vaultdb.runtime.clock import NS_PER_S
from vaultdb.versions import Versions

_NOTICE_INTERVAL_NS = NS_PER_S
_SENDERS_MAX = 256
_FORGET_AFTER_NS = 10 * NS_PER_S
"""A node that is ignored, or belongs to another cluster, is forgotten after this long without a message from it."""
RECOVERY_HINT = (
    "use `vaultdb recover` to continue from one node's data, or `vaultdb restore` to continue from a backup"
    " (docs/operating/backup.md)"
)
"""The advice for a cluster that has permanently lost a majority, and so can neither remove nor add members."""


class PeerTrust(Enum):
    """Says which messages this node accepts from a sender."""

    MEMBER = "member"
    UNRECORDED = "unrecorded"
    """The sender is a voter whose log id is not recorded. It is treated as a member, but counts towards no majority."""
    REQUESTS_ONLY = "asker"
    """The sender's vote requests and its messages as a leader are accepted, but not its votes and acknowledgements."""
    IGNORED = "outcast"
    """The sender belongs to this cluster, but none of its Raft messages are accepted."""
    FOREIGN = "foreign"
    """The sender belongs to another cluster, and none of its messages are accepted."""


MEMBER: Final = PeerTrust.MEMBER


class ExclusionReason(IntEnum):
    """The reason why this node ignores a sender. The sender is told this number in a NOTICE message."""

    OLD_COPY = 1
    WIPED = 2
    REMOVED = 3
    TOO_OLD = 4


_CERTAIN = frozenset({ExclusionReason.OLD_COPY, ExclusionReason.TOO_OLD})
"""The reasons for ignoring a peer that this node reports to the peer even while the newest membership is uncommitted.

They hold whether or not that membership gets committed. Reporting TOO_OLD early also matters because it makes the peer
announce its format versions again. This node may just have missed the announcement, and may need the peer's vote for a
quorum.
"""
_ACCEPTED_ITEMS: dict[PeerTrust, frozenset[type[PeerItem]]] = {
    PeerTrust.UNRECORDED: frozenset(get_args(PeerItem))
    - {VoteResponse, AppendResponse, HeartbeatResponse, LeaseRequest},
    PeerTrust.REQUESTS_ONLY: frozenset(
        {
            VoteRequest,
            Append,
            Heartbeat,
            LongLeaseHeartbeat,
            InstallSnapshot,
            Offer,
            TimeoutNow,
            Hello,
            VersionAnnouncement,
            PublicKeys,
        }
    ),
    PeerTrust.IGNORED: frozenset({Hello, VersionAnnouncement}),
    PeerTrust.FOREIGN: frozenset(),
}
_CAMPAIGN_ITEMS = frozenset({VoteRequest, TimeoutNow})
"""The messages that a node ignores while the cluster has excluded it, so that it neither votes nor campaigns."""


class _Assessment(NamedTuple):
    """How far a sender is trusted, and the reason to report to it if it is excluded."""

    sender: Sender
    trust: PeerTrust
    reason: ExclusionReason | None


class Admission:
    """Decides how far each peer is trusted, and records whether the cluster has excluded this node itself."""

    def __init__(
        self,
        me: Sender,
        durable_positions: PositionTable,
        base_index: int = 0,
        log_end: Callable[[], tuple[int, int]] = lambda: (0, 0),
    ) -> None:
        """`me` is this node's identity in frames, without the cluster id. Its log begins after `base_index`, and
        `log_end` returns the term and the index at which it ends.
        """
        self._me = me
        self._base_index = base_index
        self._log_end = log_end
        self._recorded: dict[NodeId, int] = {}
        """The log ids under which voters count. If it is empty, every voter counts."""
        self.is_founding = False
        """Whether the roster has no log ids yet, so that the founders take their place."""
        self._durable_positions = durable_positions
        self._membership = Membership(())
        self._index = 0
        self._roster = UNFORMED
        self._in_use = versions.FIRST
        """The format versions that the cluster uses, according to the newest committed membership."""
        self._cluster_id = ""
        """The cluster's id, according to the newest committed membership. An uncommitted id does not count, because its
        leader may be cut off and replaced by a leader that chooses a different id.
        """
        self._retired: frozenset[str] = frozenset()
        """The ids of the write-ahead logs of removed members.

        A member is listed only once its removal is committed, because its vote may be needed until then.
        """
        self.peer_versions = PeerVersions(me)
        self._assessments: dict[NodeId, _Assessment] = {}
        self._log_ids: dict[NodeId, str] = {me.src: log_id_text(me.log_id)}
        self._next_notice_ns: dict[NodeId, int] = {}
        self._notice: Notice | None = None
        self._foreign: dict[NodeId, tuple[str, int]] = {}
        """The nodes of another cluster with the same name, each with that cluster's id and the time of its last
        frame.
        """
        self._refusal_condition = LoggedCondition(
            "ignoring messages from an excluded node",
            "no longer receiving messages from an excluded node",
            level="error",
        )
        self._foreign_condition = LoggedCondition(
            "a peer has the same cluster name but a different cluster id; check the configuration",
            "no longer receiving messages with a mismatched cluster id",
            level="error",
        )
        self._exclusion_condition = LoggedCondition(
            "this node is excluded from the cluster and does not vote",
            "this node is no longer excluded from the cluster",
            level="error",
        )
        self.dropped_total = 0
        """The number of messages from peers that were not accepted."""

    @property
    def me(self) -> Sender:
        return structs.replace(self._me, cluster_id=self._cluster_id, version=self._in_use.peers)

    @property
    def in_use(self) -> Versions:
        """The versions of the shared formats that are in use, as far as this node knows."""
        return self._in_use

    @property
    def membership(self) -> Membership:
        """The newest membership, by which this node decides whether a sender is a member."""
        return self._membership

    @property
    def log_ids(self) -> dict[NodeId, str]:
        """The id of each node's write-ahead log, as last seen in its messages. This node is included.

        While the cluster begins, these are the recorded ids of the founders.
        """
        if self.is_founding:
            return {node: log_id_text(log_id) for node, log_id in self._recorded.items()}
        return self._log_ids

    @property
    def notice(self) -> str | None:
        """The reason why this node is excluded from the cluster, or None if it knows of no exclusion."""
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
        """Decide anew which senders are trusted, because the newest membership or the newest committed one has changed.

        `roster` is the member list of the newest membership. `committed_roster` is that of the committed membership, or
        None if the two memberships are the same.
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
        positions = self._durable_positions
        bound = {node: int(member.log_id, 16) for node, member in roster.members.items() if member.log_id}
        if roster.cluster_id:
            positions.retain({*bound.values(), self._me.log_id})
        if any(member.log_id for member in committed.members.values()):
            positions.founders.clear()
        self.is_founding = not bound and bool(positions.founders)
        self._recorded = bound if has_quorum(membership.voter_sets, bound) else positions.founders
        own = self._assess(self.me)
        is_removed_for_good = own.reason is ExclusionReason.REMOVED and committed_roster is None
        if own.reason is ExclusionReason.OLD_COPY:
            self._silence(self._make_notice(own, self.me))  # an earlier process received that notice
        elif own.reason is ExclusionReason.WIPED or is_removed_for_good:
            # With index 0, the notice expires as soon as the log no longer supports it.
            self._silence(structs.replace(self._make_notice(own, self.me), index=0))
        elif own.reason is None and self._is_obsolete(self._notice, index):
            self._notice = None

    # Senders.

    def trust_of(self, sender: Sender) -> PeerTrust:
        """Return how far `sender` is trusted. The result is cached while the sender's identity stays the same."""
        assessment = self._assessments.get(sender.src)
        if (
            assessment is None
            or assessment.sender != sender
            # A sender that was trusted so far may have turned out to run on an old copy of its data directory.
            or (self._durable_positions.is_ahead_of(sender) and assessment.trust is not PeerTrust.IGNORED)
        ):
            if len(self._assessments) >= _SENDERS_MAX:
                self._forget_senders()
            assessment = self._assess(sender)
            if assessment.trust is PeerTrust.UNRECORDED and self._is_new_founder(sender):
                self._durable_positions.add_founder(sender.src, sender.log_id)
                assessment = self._assess(sender)
            self._assessments[sender.src] = assessment
            if assessment.trust in (MEMBER, PeerTrust.UNRECORDED, PeerTrust.REQUESTS_ONLY):
                self._log_ids[sender.src] = log_id_text(sender.log_id)
        return assessment.trust

    def is_member(self, sender: Sender) -> bool:
        """Return whether `sender` is a member, even if it counts towards no majority yet."""
        return self.trust_of(sender) in (MEMBER, PeerTrust.UNRECORDED)

    def _is_new_founder(self, sender: Sender) -> bool:
        """After a restore, a founder must have started with the restored data, which a wiped node has not."""
        is_open = self.is_founding and sender.src not in self._recorded
        return is_open and self._log_end()[1] == self._base_index <= sender.start_index

    def counts(self, voter: NodeId) -> bool:
        """Return whether `voter` counts towards a majority, provided that it still has its data."""
        return not self._recorded or voter in self._recorded

    @property
    def lost(self) -> set[NodeId]:
        """The members that were last seen with a wiped disk, or with an outdated copy of their data."""
        return {
            src
            for src, (sender, _, reason) in self._assessments.items()
            if reason in (ExclusionReason.WIPED, ExclusionReason.OLD_COPY)
            or (self.is_founding and self._recorded.get(src, sender.log_id) != sender.log_id)
        }

    def lagging_founders(self, progress: Mapping[NodeId, Progress]) -> list[NodeId]:
        """Return the founders for which a leader with this `progress` must wait before it binds their log ids."""
        founders = sorted((self._recorded.keys() & progress.keys()) - self.lost) if self.is_founding else []
        return [node for node in founders if progress[node].match_index < self._log_end()[1]]

    def on_versions(self, sender: Sender, announcement: VersionAnnouncement) -> None:
        """Record the format versions that the sender supports.

        Raises WrongRelease if its cluster uses versions that this program does not support.
        """
        self.peer_versions.on_announcement(sender, announcement)
        self._assessments.pop(sender.src, None)
        if self.trust_of(sender) is not PeerTrust.IGNORED:
            check_announcement(announcement)

    def _forget_senders(self) -> None:
        """Clear what is known about each sender, to bound the memory that messages with made-up node ids can take."""
        self._assessments.clear()
        self.peer_versions.retain({self._me.src, *self._membership.nodes})
        self._foreign.clear()
        self._next_notice_ns.clear()
        self._log_ids = {self._me.src: log_id_text(self._me.log_id)}

    def accepts(self, trust: PeerTrust, item: PeerItem) -> bool:
        """Return whether `item` is accepted from a sender with this level of trust, and count it if it is not."""
        if trust is MEMBER and self._notice is None:
            return True
        is_accepted = trust is MEMBER or type(item) in _ACCEPTED_ITEMS[trust]
        if trust is PeerTrust.IGNORED and type(item) is Notice and item.reason == ExclusionReason.TOO_OLD:
            # This only triggers a version announcement, and two nodes may each consider the other too old.
            is_accepted = True
        if trust is PeerTrust.UNRECORDED and type(item) is VoteRequest:
            # The candidate counts its own vote, which is right only if it has a roster that this node lacks.
            is_accepted = (item.last_term, item.last_index) > self._log_end()
        if self.is_silenced and type(item) in _CAMPAIGN_ITEMS:
            is_accepted = False
        self.dropped_total += not is_accepted
        return is_accepted

    def notice_for(self, sender: Sender, now_ns: int, *, is_committed: bool) -> Notice | None:
        """Return the message that tells an excluded `sender` why this node ignores it.

        Return None if there is no reason to report, if such a message was sent within the last second, or if the reason
        depends on a membership that is not committed yet.
        """
        assessment = self._assessments.get(sender.src)
        if assessment is None or assessment.trust is MEMBER or now_ns < self._next_notice_ns.get(sender.src, 0):
            return None
        self._next_notice_ns[sender.src] = now_ns + _NOTICE_INTERVAL_NS
        if assessment.trust is PeerTrust.FOREIGN:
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
        """Log when this node or another one starts or stops being excluded from the cluster."""
        if self.is_silenced:
            self._exclusion_condition.report(True, now_ns, sentence=self.notice)
        else:
            self._exclusion_condition.report(False, now_ns)
        self._refusal_condition.expire(now_ns, _FORGET_AFTER_NS)
        self._foreign_condition.expire(now_ns, _FORGET_AFTER_NS)

    @property
    def has_lost_majority(self) -> bool:
        """Whether so many voters have lost their data, or run on an outdated copy of it, that the rest are no
        quorum.
        """
        counted = {node for node in self._membership.nodes if self.counts(node) or self.is_founding}
        return not has_quorum(self._membership.voter_sets, counted - self.lost)

    def foreign(self, now_ns: int) -> list[dict[str, Any]]:
        """Return the node id and cluster id of each recent sender that belongs to a different cluster with the same
        name.
        """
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
            return _Assessment(sender, PeerTrust.FOREIGN, None)
        if self._missing_versions(sender):
            return _Assessment(sender, PeerTrust.IGNORED, ExclusionReason.TOO_OLD)
        if self._durable_positions.is_ahead_of(sender):
            return _Assessment(sender, PeerTrust.IGNORED, ExclusionReason.OLD_COPY)
        if log_id in roster.retired:
            trust = PeerTrust.IGNORED if log_id in self._retired else PeerTrust.REQUESTS_ONLY
            return _Assessment(sender, trust, ExclusionReason.REMOVED)
        # A leader or candidate knows the cluster id once members have changed or log ids were bound.
        newer = PeerTrust.REQUESTS_ONLY if sender.cluster_id else PeerTrust.IGNORED
        if nodes and src not in nodes:
            # A different log id may belong to a member that was added after the end of this node's log.
            was_member = member is not None and member.log_id == log_id
            return _Assessment(sender, newer, ExclusionReason.REMOVED if was_member else None)
        if member is not None and member.log_id not in ("", log_id):
            return _Assessment(sender, newer, ExclusionReason.WIPED)
        if self._recorded and self._recorded.get(src) != sender.log_id and self._membership.is_voter(src):
            return _Assessment(sender, PeerTrust.UNRECORDED, None)
        return _Assessment(sender, MEMBER, None)

    def _missing_versions(self, sender: Sender) -> str:
        """Describe the format versions in use that the sender's program lacks, or return "" if it has all."""
        return versions.describe_unsupported(self.peer_versions.program_of(sender).newest, self._in_use)

    def _make_notice(self, assessment: _Assessment, sender: Sender) -> Notice:
        assert assessment.reason is not None
        node = f"node {sender.src}"
        when_copied = "run `vaultdb rebuild` on its machine"
        when_wiped = f"if its data is lost, {when_copied}"
        if self.has_lost_majority:
            when_copied = when_wiped = (
                f"a majority of the voters has lost data, so members cannot be removed or added: {RECOVERY_HINT}"
            )
        message = {
            ExclusionReason.OLD_COPY: (
                f"{node} runs on an old copy of its data directory: it started at term {sender.start_term}, index"
                f" {sender.start_index}, which is behind what it had already acknowledged; {when_copied}"
            ),
            ExclusionReason.WIPED: (
                f"the data directory of {node} was erased or replaced after it joined the cluster (new log id"
                f" {log_id_text(sender.log_id)}); {when_wiped}"
            ),
            ExclusionReason.REMOVED: f"{node} is not a member of the cluster any more; stop it, or wipe its data"
            " directory and add it again",
            ExclusionReason.TOO_OLD: (
                f"{node} runs a release that does not support {self._missing_versions(sender)}, which the cluster"
                " uses; install the same release as on the other nodes"
            ),
        }[assessment.reason]
        return Notice(sender.instance_id, self._index, assessment.reason, message)

    # This node.

    def on_notice(self, notice: Notice) -> None:
        """Handle a member's notice that it ignores this node, by ceasing to vote and to campaign.

        The notice counts only if it is addressed to this process, and one of the following holds:

        - It says that this node runs on an old copy of its data.
        - It refers to a later membership than this node's log has.
        - It refers to this node's newest membership, which removes this node. The notice then proves that the removal
          is committed; until then this node's log might have been needed (thesis §4.2.2).
        """
        is_newer = notice.index > self._index or (notice.index == self._index and self._is_removed)
        if notice.instance_id == self._me.instance_id and (notice.reason == ExclusionReason.OLD_COPY or is_newer):
            self._silence(notice)
            if notice.reason == ExclusionReason.OLD_COPY:
                self._durable_positions.mark_old_copy(self._me.log_id)

    @staticmethod
    def _is_obsolete(notice: Notice | None, index: int) -> bool:
        """Return whether `notice`, the message that excluded this node from the cluster, no longer applies.

        `index` is the log index of a membership that includes this node. The notice no longer applies if it refers to
        an earlier membership. A notice that this node runs on an old copy of its data always applies.
        """
        return notice is not None and notice.reason != ExclusionReason.OLD_COPY and notice.index < index

    @property
    def _is_removed(self) -> bool:
        return self._assess(self.me).reason is ExclusionReason.REMOVED

    def _silence(self, notice: Notice) -> None:
        if self._notice is None or self._notice.reason != ExclusionReason.OLD_COPY:
            self._notice = notice
