"""The monitor's current state: each node's latest status, rates, recent chart samples, findings and events.

This module does no I/O. The caller passes in `now_ns`, a monotonic time for ages and rates, and `wall_ms` for
timestamps that people read. Each call of `finish_round` creates a new *version*. Samples and events carry the version
in which they appeared, so a client can ask for everything after the version that it has.

The nodes are taken from the configuration until one of them reports a membership. From then on, the newest reported
membership decides which nodes are polled.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, replace
from enum import StrEnum

from monitor import limits
from monitor.archive_summary import ArchiveSummary, summarize
from monitor.events import FIRST_VERSION, EventDetails, EventKind, EventLevel, EventLog, changes_between
from monitor.history import ChartHistory, ChartSample, NodeFigures
from monitor.load import LoadMeter
from vaultdb.config import Config, NodeAddress
from vaultdb.health.evaluation import evaluate
from vaultdb.health.node_status import FOLLOWER, LEARNER, MemberInfo, NodeStatus
from vaultdb.health.observations import ClusterObservation, NodeObservation, Observer
from vaultdb.health.status_model import ProcessStatus
from vaultdb.health.tracker import FindingTracker
from vaultdb.net import tokens
from vaultdb.runtime.clock import NS_PER_MS, NS_PER_S


class Contact(StrEnum):
    """The state of the monitor's connection to one node."""

    UNKNOWN = "unknown"
    """The node has not answered yet, and may be starting."""
    UP = "up"
    LATE = "late"
    """The latest poll got no answer, but a single failure is not enough to call the node down."""
    DOWN = "down"


@dataclass(frozen=True, slots=True)
class LeaderInfo:
    node_id: int
    name: str
    term: int


@dataclass(slots=True)
class TrackedNode:
    """The polling state of one node: its latest `NodeObservation`, and what is derived from consecutive polls.

    `contact` is UP only if the latest poll was answered. `status` is the last one received, and is kept while the node
    is down.
    """

    address: NodeAddress
    contact: Contact = Contact.UNKNOWN
    latest: NodeObservation | None = None
    """The result of the latest poll."""
    contact_since_ns: int = 0
    status: NodeStatus | None = None
    first_failure_ns: int | None = None
    """For a node that has never answered, the time of its first failed poll, or None if no poll has failed. Such a node
    is assumed to be starting for a grace period after this time.
    """
    answered_ns: int | None = None
    failures: int = 0
    writes_per_s: float | None = None
    reads_per_s: float | None = None
    keys_per_s: float | None = None
    known_processes: dict[str, ProcessStatus] = field(default_factory=dict)
    member_role: str | None = None
    """The node's role in the newest membership, or None for a configured voter until a membership is known."""
    is_spare: bool = False
    site: str | None = None

    @property
    def votes(self) -> bool:
        return self.member_role != LEARNER

    @property
    def role(self) -> str | None:
        """The node's Raft role, with "learner" for a follower that has no vote."""
        reported = self.status.role if self.status is not None else None
        return LEARNER if reported == FOLLOWER and not self.votes else reported

    @property
    def reachable(self) -> bool:
        return self.contact in (Contact.UP, Contact.LATE)

    @property
    def is_up(self) -> bool:
        """Whether the node answers and reports that it is ready, by the same criterion as /health/ready and `vaultdb
        status`.
        """
        return self.contact is Contact.UP and self.status is not None and self.status.not_ready_reason is None

    @property
    def is_unready(self) -> bool:
        """Whether the node answers but reports that it is not ready."""
        return self.contact is Contact.UP and not self.is_up

    @property
    def refuses(self) -> bool:
        """Whether the node answered the latest poll with an error."""
        return self.latest is not None and self.latest.refuses_status

    @property
    def reason(self) -> str | None:
        """The reason why the latest poll failed, or None."""
        return None if self.latest is None else self.latest.error or None

    @property
    def observation(self) -> NodeObservation:
        """The node's state as input for the health rules. A node that has missed a poll but does not count as down yet
        keeps its last status.
        """
        if self.contact is Contact.DOWN and self.latest is not None:
            return replace(self.latest, service=None if self.status is None else self.status.service)
        if self.contact is Contact.UNKNOWN:
            return NodeObservation(address=self.address, is_pending=True)
        ahead_ms = 0 if self.latest is None else self.latest.clock_ahead_ms
        return NodeObservation(address=self.address, status=self.status, clock_ahead_ms=ahead_ms)

    def set_contact(self, contact: Contact, now_ns: int) -> None:
        if contact is not self.contact:
            self.contact, self.contact_since_ns = contact, now_ns

    def remember_processes(self, status: NodeStatus) -> None:
        """Update `known_processes` from `status`. A process that is down and has no pid keeps the entry from when it
        last ran.
        """
        if status.processes:
            latest = {p.name: p if p.pid is not None else self.known_processes.get(p.name) for p in status.processes}
            self.known_processes = {name: process for name, process in latest.items() if process is not None}

    def update_rates(self, status: NodeStatus, now_ns: int) -> None:
        """Compute the node's request rates since its previous status. The rates are None after a restart of its api
        process, which resets the counters.
        """
        before, answered_ns = self.status, self.answered_ns
        if (
            before is None
            or answered_ns is None
            or before.api_incarnation != status.api_incarnation
            or now_ns <= answered_ns
        ):
            self.writes_per_s = self.reads_per_s = self.keys_per_s = None
            return
        seconds = (now_ns - answered_ns) / NS_PER_S
        self.writes_per_s = _rate(before.writes_total, status.writes_total, seconds)
        self.reads_per_s = _rate(before.reads_total, status.reads_total, seconds)
        self.keys_per_s = _rate(before.keys_changed_total, status.keys_changed_total, seconds)


class Collector:
    """Accumulates the results of polls. Only the event loop may use it, and no method blocks.

    Its memory is bounded by the configuration and `monitor.limits`.
    """

    def __init__(self, config: Config) -> None:
        self.config = config
        self._observer = Observer.for_this_process("the monitor", tokens.describe_source(config.security.token_file))
        self.poll_ms = max(config.monitor.poll_ms, limits.POLL_MS_MIN)
        self.nodes = [
            TrackedNode(one, member_role=LEARNER if one.id in config.learners else None) for one in config.nodes
        ]
        self.archive: ArchiveSummary | None = None
        self.version = 0
        self.nodes_version = 0
        """The value of the update counter `version` when the list of nodes last changed. A browser that was last
        updated before then needs a full report, because the chart data has one column per node.
        """
        self.members_version = 0
        """The value of `version` when a membership was last applied."""
        self.leader: LeaderInfo | None = None
        self.leaderless_since_ns: int | None = None
        self.tracker = FindingTracker()
        self.cluster = ClusterObservation((), 0)
        """The state of all nodes on which the health rules were last run."""
        self.events = EventLog()
        self.history = ChartHistory(self.poll_ms)
        self._meter = LoadMeter()
        self._samples: deque[ChartSample] = deque(maxlen=max(2, limits.HISTORY_MS // self.poll_ms))
        self.last_leader: LeaderInfo | None = None
        self._pending_events: list[EventDetails] = []
        self._cluster_id: str | None = None
        self._membership_position = (0, 0)
        """The (term, log index) of the newest membership that has been applied."""
        self._members: tuple[MemberInfo, ...] = ()
        self._index_nodes()

    def restore(self, samples: Iterable[ChartSample], leader: LeaderInfo | None) -> None:
        """Load the chart samples and the last known leader from the previous run."""
        self._samples.extend(replace(sample, version=FIRST_VERSION) for sample in samples)
        self.last_leader = leader

    def add_event(self, event: EventDetails) -> None:
        """Queue an event. It is added to the event log after the current poll of the nodes, by `finish_round`."""
        self._pending_events.append(event)

    def record_poll(self, observation: NodeObservation, now_ns: int) -> None:
        """Record the result of one node's poll, which ended at `now_ns`."""
        node = self._by_id.get(observation.address.id)
        if node is None:  # it was removed meanwhile
            return
        node.latest = observation
        if observation.status is None:
            self._record_failure(node, observation, now_ns)
            return
        if node.status is not None:
            self._pending_events += changes_between(
                node.address.name, node.status, observation.status, node.known_processes
            )
        node.update_rates(observation.status, now_ns)
        self._meter.observe(node.address.id, observation.status, now_ns)
        node.remember_processes(observation.status)
        node.status, node.answered_ns, node.failures = observation.status, now_ns, 0
        node.set_contact(Contact.UP, now_ns)

    def _record_failure(self, node: TrackedNode, observation: NodeObservation, now_ns: int) -> None:
        """Count a failed poll. A refused connection or a rejected token marks the node as down at once. Other failures
        do so only when they repeat.
        """
        node.failures += 1
        node.writes_per_s = node.reads_per_s = None
        is_certain = observation.is_down or observation.rejects_token
        if node.contact is Contact.UNKNOWN and not observation.rejects_token and self._may_be_starting(node, now_ns):
            return
        is_late = not is_certain and node.failures < limits.TIMEOUTS_UNTIL_DOWN and node.contact is not Contact.DOWN
        node.set_contact(Contact.LATE if is_late else Contact.DOWN, now_ns)

    def _may_be_starting(self, node: TrackedNode, now_ns: int) -> bool:
        if node.first_failure_ns is None:
            node.first_failure_ns = now_ns
        return now_ns - node.first_failure_ns < limits.STARTING_GRACE_MS * NS_PER_MS

    def finish_round(self, now_ns: int, wall_ms: int, *, sample: bool) -> None:
        """Evaluate the cluster's health from the latest polls, and increment `version`. With `sample`, also add a point
        to the charts.

        Call it each time all nodes have been polled, and again after late answers.
        """
        self.version += 1
        self._update_membership()
        self.cluster = ClusterObservation(tuple(node.observation for node in self.nodes), wall_ms, self._observer)
        is_complete = bool(self.cluster.statuses) and not any(
            observation.is_pending for observation in self.cluster.nodes
        )
        self.tracker.update(evaluate(self.cluster), wall_ms, self.cluster.unresponsive, is_complete=is_complete)
        self.history.record_availability(wall_ms, accepts=self.cluster.accepts_writes)
        self.archive = summarize(self.cluster, self.archive)
        self._update_leader(now_ns)
        for finding in self.tracker.started:
            text = finding.message(wall_ms)
            self._pending_events.append(
                EventDetails(EventKind.FINDING, EventLevel(finding.severity), text, finding.node or None)
            )
        for ended in self.tracker.resolved:
            self._pending_events.append(
                EventDetails(EventKind.RESOLVED, EventLevel.GOOD, ended.message, ended.finding.node or None)
            )
        for event in self._pending_events:
            self.events.add(event, version=self.version, at_ms=wall_ms)
        self._pending_events.clear()
        if sample:
            writes = tuple(node.writes_per_s for node in self.nodes)
            reads = tuple(node.reads_per_s for node in self.nodes)
            lags = tuple(self.lag(node) for node in self.nodes)
            load = self._meter.load(now_ns)
            figures = tuple(self._figures(node) for node in self.nodes)
            self._samples.append(ChartSample(self.version, wall_ms, self.node_ids, writes, reads, lags, load, figures))
            self.history.add_sample(self._samples[-1])

    def _figures(self, node: TrackedNode) -> NodeFigures:
        if node.contact is not Contact.UP or node.status is None:
            return NodeFigures()
        cpu_percent = total([process.cpu_percent for process in node.status.processes])
        memory_bytes = total([process.memory_bytes for process in node.status.processes])
        latencies = self._meter.latencies(node.address.id)
        cpu_percent, keys_per_s = (value and round(value, 1) for value in (cpu_percent, node.keys_per_s))
        return NodeFigures(*latencies, cpu_percent, memory_bytes, node.status.data_bytes, keys_per_s)

    def lag(self, node: TrackedNode) -> int | None:
        """Return the number of entries that the leader has committed and this node has not applied, or None if that is
        unknown.
        """
        leader = None if self.leader is None else self._by_id.get(self.leader.node_id)
        if leader is None or leader.contact is not Contact.UP or node.contact is not Contact.UP:
            return None
        if leader.status is None or node.status is None:
            return None
        if leader.status.commit_index is None or node.status.applied_index is None:
            return None
        return max(0, leader.status.commit_index - node.status.applied_index)

    def samples_since(self, version: int) -> list[ChartSample]:
        """Return the chart samples that were added after this `version` of the monitor's state, the oldest first."""
        newer: list[ChartSample] = []
        for sample in reversed(self._samples):
            if sample.version <= version:
                break
            newer.append(sample)
        return newer[::-1]

    def _index_nodes(self) -> None:
        self._by_id = {node.address.id: node for node in self.nodes}
        self.node_ids = tuple(self._by_id)

    def _update_membership(self) -> None:
        """Update the list of nodes from the membership that the leader reports. If no leader answers, use the newest
        membership that any node reports. A membership that is older than the one already applied is ignored, unless
        it comes from the leader of a recovered or restored cluster, whose terms start again.
        """
        reported = [
            (status.leads, (status.term or 0, status.membership.index), status.membership, status.cluster_id)
            for node in self.nodes
            if node.contact is Contact.UP and (status := node.status) is not None and status.membership is not None
        ]
        if not reported:
            return
        leads, position, membership, cluster_id = max(reported, key=lambda one: one[:2])
        is_successor = leads and self._cluster_id not in {one[3] for one in reported}
        if position < self._membership_position and not is_successor:
            return
        self._membership_position, self._cluster_id = position, cluster_id
        if membership.members != self._members:
            is_first = not self._members
            self._members, self.members_version = membership.members, self.version
            self._apply_membership(membership.members, silently=is_first)

    def _apply_membership(self, members: Sequence[MemberInfo], *, silently: bool) -> None:
        """Replace the list of nodes, keeping the state of those that remain.

        `silently` suppresses the events. It is set for the first membership, which is not a change.
        """
        before, texts = dict(self._by_id), []
        self.nodes = []
        for member in sorted(members, key=lambda member: member.address.id):
            node = before.pop(member.address.id, None)
            role = "voter" if member.votes else "spare" if member.is_spare else LEARNER
            if node is None or node.address != member.address:
                node = TrackedNode(member.address)
                texts.append(f"{member.address.name} joined as a {role}")
            elif node.votes and member.is_spare:
                texts.append(f"{member.address.name} was replaced as a voter, and is now a spare")
            elif (node.votes, node.is_spare) != (member.votes, member.is_spare):
                texts.append(f"{member.address.name} is now a {role}")
            node.member_role, node.is_spare, node.site = member.role, member.is_spare, member.site
            self.nodes.append(node)
        texts += [f"{node.address.name} was removed from the cluster" for node in before.values()]
        if self.node_ids != tuple(node.address.id for node in self.nodes):
            self.nodes_version = self.version
        self._index_nodes()
        if not silently:
            self._pending_events += [EventDetails(EventKind.MEMBERS, EventLevel.INFO, text) for text in texts]

    def _update_leader(self, now_ns: int) -> None:
        found = self.cluster.leader
        if found is None:
            self.leader = None
            if self.leaderless_since_ns is None:
                self.leaderless_since_ns = now_ns
            return
        self.leader = LeaderInfo(found.node_id, self.cluster.name_of(found.node_id), found.term)
        gap = self._describe_gap(self.leader, now_ns)
        if self.leader != self.last_leader or gap:
            text = _describe_leader_change(self.leader, self.last_leader) + gap
            self._pending_events.append(
                EventDetails(EventKind.LEADER, EventLevel.GOOD, text, self.leader.name, self.leader.term)
            )
        self.leaderless_since_ns = None
        self.last_leader = self.leader

    def _describe_gap(self, leader: LeaderInfo, now_ns: int) -> str:
        """Say how long there was no leader. A new leader knows that more precisely than the polls, unless they show
        that it has missed a part of the outage.
        """
        if self.last_leader is None:
            return ""
        since_ns, node = self.leaderless_since_ns, self._by_id.get(leader.node_id)
        polled_ms = 0 if since_ns is None else (now_ns - since_ns) / NS_PER_MS
        status = node.status if node is not None and leader != self.last_leader else None
        own_ms = status.elected_after_ms if status and status.leads and status.term == leader.term else None
        if own_ms is not None and polled_ms <= own_ms + self.poll_ms:
            length = f"{max(own_ms, self.config.raft.tick_ms)} ms" if own_ms < 1000 else f"{own_ms / 1000:.1f} s"
            return f"; there was no leader for about {length}"
        return "" if since_ns is None else f"; there was no leader for {polled_ms / 1000:.1f} s"


def _describe_leader_change(leader: LeaderInfo, last: LeaderInfo | None) -> str:
    if last is None:
        return f"{leader.name} leads in term {leader.term}"
    if last.node_id == leader.node_id and last.term == leader.term:
        return f"{leader.name} leads again in term {leader.term}"
    if last.node_id == leader.node_id:
        return f"{leader.name} leads again, term {last.term} → {leader.term}"
    return f"{last.name} → {leader.name} is the new leader, term {last.term} → {leader.term}"


def _rate(before: int | None, after: int | None, seconds: float) -> float | None:
    """Return a counter's increase per second, or None if a value is missing or the counter has decreased."""
    if before is None or after is None or after < before:
        return None
    return (after - before) / seconds


def total(values: Sequence[float | None]) -> float | None:
    """Return the sum of the values that are not None, or None if there are none."""
    known = [value for value in values if value is not None]
    return sum(known) if known else None
