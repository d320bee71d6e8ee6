"""The monitor's view of the cluster: what each node last said, rates, a bounded history, findings, events.

Pure: `now_ns` is monotonic and measures ages and rates; `wall_ms` stamps what people read. Every call of `turn` makes
one new *version*; samples and events carry the version in which they appeared, so a reader that has version v asks for
what is newer.

The nodes are those of the configuration until one of them tells the membership in its log; the newest that is told
counts. Those who joined are asked from then on, and those who were removed are not.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, replace
from enum import StrEnum

from monitor import limits
from monitor.events import FIRST_VERSION, EventLog, Kind, Level, News, differences
from monitor.history import History, Sample
from monitor.load import LoadMeter
from vaultdb import tokens
from vaultdb.clock import NS_PER_MS, NS_PER_S
from vaultdb.config import Config, NodeAddress
from vaultdb.health.cluster import Cluster, Observer, Seen
from vaultdb.health.judge import judge
from vaultdb.health.lasting import Lasting
from vaultdb.health.reading import FOLLOWER, LEARNER, Member, NodeStatus, Process


class Contact(StrEnum):
    """How the monitor stands with one node."""

    UNKNOWN = "unknown"
    """Has not answered yet; it may be starting."""
    UP = "up"
    LATE = "late"
    """The last poll got no answer; one is not enough to call the node down."""
    DOWN = "down"


@dataclass(frozen=True, slots=True)
class Leadership:
    node_id: int
    name: str
    term: int


@dataclass(slots=True)
class NodeView:
    """Invariant: `contact` is UP only if the latest poll was answered; `status` outlives the contact."""

    address: NodeAddress
    contact: Contact = Contact.UNKNOWN
    seen: Seen | None = None
    """The result of the latest poll."""
    contact_since_ns: int = 0
    status: NodeStatus | None = None
    asked_ns: int | None = None
    """When it first gave no answer, if that was before its first answer."""
    seen_ns: int | None = None
    failures: int = 0
    writes_per_s: float | None = None
    reads_per_s: float | None = None
    known_processes: dict[str, Process] = field(default_factory=dict)
    member_role: str | None = None
    """As the newest membership has it; None before one is known."""

    @property
    def votes(self) -> bool:
        return self.member_role != LEARNER

    @property
    def role(self) -> str | None:
        """A follower without a vote is called a learner."""
        told = self.status.role if self.status is not None else None
        return LEARNER if told == FOLLOWER and not self.votes else told

    @property
    def reachable(self) -> bool:
        return self.contact in (Contact.UP, Contact.LATE)

    @property
    def is_up(self) -> bool:
        """It answers and serves: the node's own notion, which /health/ready and `status` share."""
        return self.contact is Contact.UP and self.status is not None and self.status.unready is None

    @property
    def is_unready(self) -> bool:
        """It answers and does not serve."""
        return self.contact is Contact.UP and not self.is_up

    @property
    def reason(self) -> str | None:
        """Why the latest poll was not answered."""
        return None if self.seen is None else self.seen.silence or None

    @property
    def judged(self) -> Seen:
        """For the judge: one late answer changes nothing."""
        if self.contact is Contact.DOWN and self.seen is not None:
            return replace(self.seen, service=None if self.status is None else self.status.service)
        if self.contact is Contact.UNKNOWN:
            return Seen(address=self.address, is_awaited=True)
        ahead_ms = 0 if self.seen is None else self.seen.clock_ahead_ms
        return Seen(address=self.address, status=self.status, clock_ahead_ms=ahead_ms)

    def move(self, contact: Contact, now_ns: int) -> None:
        if contact is not self.contact:
            self.contact, self.contact_since_ns = contact, now_ns

    def remember_processes(self, status: NodeStatus) -> None:
        """Of each process the description with a pid: the new one, else the old one. Only names of the status."""
        if status.processes:
            latest = {p.name: p if p.pid is not None else self.known_processes.get(p.name) for p in status.processes}
            self.known_processes = {name: process for name, process in latest.items() if process is not None}

    def measure(self, status: NodeStatus, now_ns: int) -> None:
        """Rates from the counters of two answers; None across a restart of the api, whose counters begin anew."""
        before, seen_ns = self.status, self.seen_ns
        if before is None or seen_ns is None or before.api_incarnation != status.api_incarnation or now_ns <= seen_ns:
            self.writes_per_s = self.reads_per_s = None
            return
        seconds = (now_ns - seen_ns) / NS_PER_S
        self.writes_per_s = _rate(before.writes_total, status.writes_total, seconds)
        self.reads_per_s = _rate(before.reads_total, status.reads_total, seconds)


class Collector:
    """Owned by one event loop; nothing in it blocks. Sizes are bounded by the configuration and monitor.limits."""

    def __init__(self, config: Config) -> None:
        self.config = config
        self._observer = Observer.here("the monitor", tokens.place(config.security.token_file))
        self.poll_ms = max(config.monitor.poll_ms, limits.POLL_MS_MIN)
        self.nodes = [NodeView(address) for address in config.nodes]
        self.version = 0
        self.nodes_version = 0
        """In which the list of nodes last changed: what readers have from before has other columns."""
        self.leader: Leadership | None = None
        self.leaderless_since_ns: int | None = None
        self.lasting = Lasting()
        self.cluster = Cluster((), 0)
        """As the judge last saw it."""
        self.events = EventLog()
        self.history = History(self.poll_ms)
        self._meter = LoadMeter()
        self._samples: deque[Sample] = deque(maxlen=max(2, limits.HISTORY_MS // self.poll_ms))
        self.last_leader: Leadership | None = None
        self._news: list[News] = []
        self._membership_position = (0, 0)
        """Term and log index of what was last taken over."""
        self._members: tuple[Member, ...] = ()
        self._index_nodes()

    def remember(self, samples: Iterable[Sample], leader: Leadership | None) -> None:
        """Go on from what an earlier monitor saw."""
        self._samples.extend(replace(sample, version=FIRST_VERSION) for sample in samples)
        self.last_leader = leader

    def tell(self, news: News) -> None:
        """Let the next version have this event too."""
        self._news.append(news)

    def take(self, seen: Seen, now_ns: int) -> None:
        """A poll of this node ended at `now_ns`."""
        view = self._by_id.get(seen.address.id)
        if view is None:  # it was removed meanwhile
            return
        view.seen = seen
        if seen.status is None:
            self._unanswered(view, seen, now_ns)
            return
        if view.status is not None:
            self._news += differences(view.address.name, view.status, seen.status, view.known_processes)
        view.measure(seen.status, now_ns)
        self._meter.observe(view.address.id, seen.status, now_ns)
        view.remember_processes(seen.status)
        view.status, view.seen_ns, view.failures = seen.status, now_ns, 0
        view.move(Contact.UP, now_ns)

    def _unanswered(self, view: NodeView, seen: Seen, now_ns: int) -> None:
        """A refused connection counts at once: nobody listens there."""
        view.failures += 1
        view.writes_per_s = view.reads_per_s = None
        is_certain = seen.is_down or seen.wants_token
        if view.contact is Contact.UNKNOWN and not seen.wants_token and self._may_be_starting(view, now_ns):
            return
        is_late = not is_certain and view.failures < limits.TIMEOUTS_UNTIL_DOWN and view.contact is not Contact.DOWN
        view.move(Contact.LATE if is_late else Contact.DOWN, now_ns)

    def _may_be_starting(self, view: NodeView, now_ns: int) -> bool:
        if view.asked_ns is None:
            view.asked_ns = now_ns
        return now_ns - view.asked_ns < limits.STARTING_GRACE_MS * NS_PER_MS

    def turn(self, now_ns: int, wall_ms: int, *, sample: bool) -> None:
        """A round of polls is over, or late answers came: make a version, and a sample if it is time for one."""
        self.version += 1
        self._follow_membership()
        self.cluster = Cluster(tuple(view.judged for view in self.nodes), wall_ms, self._observer)
        is_complete = bool(self.cluster.answers) and not any(seen.is_awaited for seen in self.cluster.nodes)
        self.lasting.follow(judge(self.cluster), wall_ms, self.cluster.silent, is_complete=is_complete)
        self.history.look(wall_ms, accepts=self.cluster.accepts_writes)
        self._follow_leader(now_ns)
        for finding in self.lasting.begun:
            text = finding.sentence(wall_ms)
            self._news.append(News(Kind.FINDING, Level(finding.severity), text, finding.node or None))
        for ended in self.lasting.ended:
            self._news.append(News(Kind.RESOLVED, Level.GOOD, ended.sentence, ended.finding.node or None))
        for news in self._news:
            self.events.add(news, version=self.version, at_ms=wall_ms)
        self._news.clear()
        if sample:
            writes = tuple(view.writes_per_s for view in self.nodes)
            reads = tuple(view.reads_per_s for view in self.nodes)
            lags = tuple(self.lag(view) for view in self.nodes)
            load = self._meter.load(now_ns)
            self._samples.append(Sample(self.version, wall_ms, self.node_ids, writes, reads, lags, load))
            self.history.measure(self._samples[-1])

    def lag(self, view: NodeView) -> int | None:
        """Entries that the leader has committed and this node has not applied."""
        leader = None if self.leader is None else self._by_id.get(self.leader.node_id)
        if leader is None or leader.contact is not Contact.UP or view.contact is not Contact.UP:
            return None
        if leader.status is None or view.status is None:
            return None
        if leader.status.commit_index is None or view.status.applied_index is None:
            return None
        return max(0, leader.status.commit_index - view.status.applied_index)

    def samples_since(self, version: int) -> list[Sample]:
        """Samples newer than `version`, oldest first."""
        newer: list[Sample] = []
        for sample in reversed(self._samples):
            if sample.version <= version:
                break
            newer.append(sample)
        return newer[::-1]

    def _index_nodes(self) -> None:
        self._by_id = {view.address.id: view for view in self.nodes}
        self.node_ids = tuple(self._by_id)

    def _follow_membership(self) -> None:
        """Take over what the leader, or without one whoever is furthest, says of the members; never what is older."""
        told = [
            (status.leads, (status.term or 0, status.membership.index), status.membership)
            for view in self.nodes
            if view.contact is Contact.UP and (status := view.status) is not None and status.membership is not None
        ]
        if not told:
            return
        _, position, membership = max(told, key=lambda one: one[:2])
        if position < self._membership_position:
            return
        self._membership_position = position
        if membership.members != self._members:
            is_first = not self._members
            self._members = membership.members
            self._take_over(membership.members, silently=is_first)

    def _take_over(self, members: Sequence[Member], *, silently: bool) -> None:
        """Views of members that stay stay as they are. `silently`: it is how things were when the monitor began."""
        before, texts = dict(self._by_id), []
        self.nodes = []
        for member in sorted(members, key=lambda member: member.address.id):
            view = before.pop(member.address.id, None)
            if view is None or view.address != member.address:
                view = NodeView(member.address)
                texts.append(f"{member.address.name} joined as a {member.role}")
            elif view.votes != member.votes:
                texts.append(f"{member.address.name} is now a {member.role}")
            view.member_role = member.role
            self.nodes.append(view)
        texts += [f"{view.address.name} was removed from the cluster" for view in before.values()]
        if self.node_ids != tuple(view.address.id for view in self.nodes):
            self.nodes_version = self.version
        self._index_nodes()
        if not silently:
            self._news += [News(Kind.MEMBERS, Level.INFO, text) for text in texts]

    def _follow_leader(self, now_ns: int) -> None:
        found = self.cluster.leader
        if found is None:
            self.leader = None
            if self.leaderless_since_ns is None:
                self.leaderless_since_ns = now_ns
            return
        self.leader = Leadership(found.node_id, self.cluster.name_of(found.node_id), found.term)
        gap = ""
        if self.leaderless_since_ns is not None and self.last_leader is not None:
            gap = f"; there was no leader for {(now_ns - self.leaderless_since_ns) / NS_PER_S:.1f} s"
        if self.leader != self.last_leader or gap:
            text = _succession(self.leader, self.last_leader) + gap
            self._news.append(News(Kind.LEADER, Level.GOOD, text, self.leader.name, self.leader.term))
        self.leaderless_since_ns = None
        self.last_leader = self.leader


def _succession(leader: Leadership, last: Leadership | None) -> str:
    if last is None:
        return f"{leader.name} leads in term {leader.term}"
    if last.node_id == leader.node_id and last.term == leader.term:
        return f"{leader.name} leads again in term {leader.term}"
    if last.node_id == leader.node_id:
        return f"{leader.name} leads again, term {last.term} → {leader.term}"
    return f"{last.name} → {leader.name} is the new leader, term {last.term} → {leader.term}"


def _rate(before: int | None, after: int | None, seconds: float) -> float | None:
    """Per second; None when a counter is missing or fell."""
    if before is None or after is None or after < before:
        return None
    return (after - before) / seconds


def total(values: Sequence[float | None]) -> float | None:
    """The sum of what is known; None when nothing is."""
    known = [value for value in values if value is not None]
    return sum(known) if known else None
