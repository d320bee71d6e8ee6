"""Probes nodes for the commands and the launcher, with blocking I/O.

There are two sources: a node's /status over HTTP and, for a node on this machine, its supervisor's status file.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Collection, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from functools import cached_property
from pathlib import Path
from typing import Any

from vaultdb.cluster import nearby_data
from vaultdb.config import Config, NodeConfig
from vaultdb.errors import ConfigInvalid, ExitCode
from vaultdb.health.no_answer import NoAnswer
from vaultdb.health.node_status import LEARNER, NodeStatus, parse_process, parse_service
from vaultdb.health.observations import ClusterObservation, NodeObservation, Observer, clock_ahead_ms
from vaultdb.health.status_client import get_once, status_of
from vaultdb.health.status_model import Member, Members
from vaultdb.net import tls, tokens
from vaultdb.runtime.clock import wall_ms
from vaultdb.supervisor import status
from vaultdb.supervisor.identity import ProcessIdentity

HTTP_TIMEOUT_S = 1.0
"""The timeout when nodes are probed one after another. It is short, so that a hung node delays the others little."""
PARALLEL_TIMEOUT_S = 3.0
"""The timeout when nodes are probed in parallel. A node whose processes hang needs a second to report that."""


@dataclass(frozen=True)
class ProbedNode:
    """The raw results of probing one node. `observation` combines them into a description of the node."""

    node: NodeConfig
    status: NodeStatus | None
    """The node's /status, or None if it gave none."""
    supervisor: dict[str, Any] | None
    """The content of the supervisor's status file, or None if no supervisor of this node runs on this machine."""
    failure: str | None = None
    """The error with which the node exited, according to the status file that it left behind."""
    processes: list[dict[str, Any]] = field(default_factory=list)
    """The node's processes, as listed in the supervisor's status file. If that lists none, they are taken from the
    node's error response to /status.
    """
    exited_with_damage: bool = False
    """True if `failure` was caused by damaged data."""
    error: NoAnswer | None = None
    """The reason why /status failed, or None if it succeeded or was not requested."""
    not_ready_reason: str | None = None
    """The node's own explanation of why it is not ready, from /status or /health/ready."""
    clock_ahead_ms: int = 0

    @cached_property
    def observation(self) -> NodeObservation:
        """A description of the node for the health rules. It combines the result of /status with the supervisor's
        status file.
        """
        if self.error is not None:
            over_http = self.error.observation(self.node.me)
        else:
            over_http = NodeObservation(address=self.node.me, status=self.status, is_down=self.status is None)
        # if it runs, the exit recorded in its status file is from an earlier run
        is_running = self.status is not None or over_http.refuses_status
        here = self.node.config.data_path
        found = here if self.supervisor else nearby_data.find(self.node.config, self.node.name)
        return replace(
            over_http,
            data_path=None if found is None else "" if found == here else str(found),
            has_run_alone=not (found is None or self.supervisor or nearby_data.is_launchers(found)),
            error=self.failure or over_http.error,
            is_down=over_http.is_down and self.supervisor is None,
            processes=tuple(map(parse_process, self.processes)),
            clock_ahead_ms=self.clock_ahead_ms,
            service=parse_service((self.supervisor or {}).get("service")),
            has_lost_data=over_http.has_lost_data if is_running else self.exited_with_damage,
        )

    @property
    def role(self) -> str:
        """The node's Raft role or, if it did not answer, a state such as "down"."""
        if self.status is not None:
            return self.status.role or "no role"
        if self.observation.rejects_token:
            return "token refused"
        if self.supervisor is not None:
            return "stopping" if self.supervisor.get("state") == "stopping" else "no answer"
        if self.observation.refuses_status or self.observation.certificate_error:
            return "no report"
        return "failed" if self.failure else "down"

    @property
    def serves(self) -> bool:
        return self.observation.serves

    @property
    def has_role(self) -> bool:
        """Whether the node reports a role, which it does once its consensus process has read the log."""
        return self.status is not None and self.status.role is not None

    @property
    def is_starting(self) -> bool:
        """Whether the node runs on this machine, but its consensus process does not answer yet."""
        return self.supervisor is not None and (self.status is None or not self.status.consensus_serves)

    @property
    def activity(self) -> str:
        """The text for the role column of `vaultdb status`: the role and readiness, or a snapshot's progress."""
        if self.status is not None and self.status.received_percent is not None:
            return f"receiving a snapshot {self.status.received_percent} %"
        return self.role if self.not_ready_reason is None else f"{self.role}, not ready"

    @property
    def notice(self) -> str | None:
        """The reason why the other nodes ignore this one, or None."""
        return None if self.status is None else self.status.notice

    @property
    def is_waiting_to_join(self) -> bool:
        """Whether the node has no data, and waits to be added to a cluster that it has found."""
        return self.observation.awaits_cluster or (self.status is not None and self.status.awaits_cluster)

    @property
    def cluster_id(self) -> str | None:
        return None if self.status is None else self.status.cluster_id

    @property
    def membership(self) -> Members | None:
        """The membership in the node's status, or None if that lists no members."""
        return self.status.members if self.status is not None and self.status.members.members else None

    @property
    def progress(self) -> dict[str, int | None]:
        """The node's term, commit index and applied index. Those that it has not reported are None."""
        return {name: getattr(self.status, name, None) for name in ("term", "commit_index", "applied_index")}

    def to_json(self) -> dict[str, Any]:
        """Return the node's entry in `vaultdb status --json`."""
        return {
            "node": self.node.name, "id": self.node.id, "http": self.node.http_url, "role": self.role, **self.progress,
            "ready": self.serves, "not_ready_reason": self.not_ready_reason or (self.error and str(self.error)),
            "not_ready_ms": self.status and self.status.document.not_ready_ms,
            "failure": self.failure, "processes": self.processes,
        }  # fmt: skip


@dataclass(frozen=True)
class ClusterView:
    """The results of probing several nodes of one cluster."""

    nodes: list[ProbedNode]

    def observation(self, observer: Observer | None = None) -> ClusterObservation:
        """Return the nodes' observations as input for the health rules."""
        return ClusterObservation(tuple(probed.observation for probed in self.nodes), wall_ms(), observer or Observer())

    @property
    def leader_name(self) -> str | None:
        cluster = self.observation()
        if cluster.leader is None:
            return None
        names = {member.id: member.name for member in self.members}
        return names.get(cluster.leader.node_id) or cluster.name_of(cluster.leader.node_id)

    @property
    def members(self) -> Sequence[Member]:
        """The cluster's members as the leader reports them or, if it did not answer, as one of its followers does.
        There are none if there is no leader.
        """
        cluster = self.observation()
        if cluster.leader is None:
            return ()
        followers = (status for status in cluster.statuses.values() if status.leader_id == cluster.leader.node_id)
        return (cluster.leader_status or next(followers)).members.members

    @property
    def learners(self) -> dict[int, str]:
        """Maps the id of each member without a vote to "learner" or "spare". This does not need a leader."""
        reported = [probed.membership for probed in self.nodes if probed.membership]
        members = self.members or (max(reported, key=lambda one: one.index or 0).members if reported else ())
        return {one.id: "spare" if one.spare else LEARNER for one in members if one.role == LEARNER}

    @property
    def lacks_quorum(self) -> bool:
        """Whether fewer than a quorum of the voters are connected to each other, according to the nodes that answered.

        This is false if no node knows who the voters are. It is also false while a local node is starting, which may
        take minutes with a long log.
        """
        cluster = self.observation()
        is_known = any(status.voters for status in cluster.statuses.values())
        return (
            is_known
            and len(cluster.reachable_voters) < cluster.quorum
            and not any(probed.is_starting for probed in self.nodes)
        )

    @property
    def serves(self) -> bool:
        return self.observation().serves

    def all_serve_except(self, missing: Collection[int] = ()) -> bool:
        """Return whether there is a leader and all nodes are ready, ignoring the ids in `missing` and removed nodes."""
        ids = {member.id for member in self.members}
        expected = [
            probed for probed in self.nodes if probed.node.id not in missing and (not ids or probed.node.id in ids)
        ]
        return self.observation().leader is not None and all(probed.serves for probed in expected)


def member_role(row: dict[str, Any]) -> str:
    """Return the role of a member in /cluster/members, with "spare" for a learner that is one."""
    return "spare" if row.get("spare") else str(row["role"])


def probe_cluster(config: Config, timeout_s: float = HTTP_TIMEOUT_S) -> ClusterView:
    """Probe the configured nodes, one after another."""
    return ClusterView([probe_node(config.node(address.id), timeout_s) for address in config.nodes])


def probe_in_parallel(nodes: Sequence[NodeConfig]) -> list[ProbedNode]:
    """Probe the nodes and their /health/ready in parallel, so that unreachable hosts cost a single timeout."""

    def probe(node: NodeConfig) -> ProbedNode:
        probed = probe_node(node, PARALLEL_TIMEOUT_S)
        if probed.status is None:
            return probed
        reason = None
        try:
            _get(node, "/health/ready", PARALLEL_TIMEOUT_S)
        except NoAnswer as error:
            reason = str(error)
        if reason == probed.not_ready_reason:
            return probed
        again = probe_node(node, PARALLEL_TIMEOUT_S)  # the readiness has just changed, so the status is out of date
        document = (again.status or probed.status).document
        if reason is not None:
            document = document.model_copy(update={"ready": False, "not_ready_reason": reason})
        return replace(again if again.status else probed, status=NodeStatus(document), not_ready_reason=reason)

    if not nodes:
        return []
    with ThreadPoolExecutor(len(nodes)) as threads:
        return list(threads.map(probe, nodes))


def read_cluster_files(config: Config) -> ClusterView:
    """Read the status files of all nodes, without sending requests. Use it when no node of this cluster runs here,
    because anything that answered on their ports would belong to another cluster.
    """
    return ClusterView([read_node_files(config.node(address.id)) for address in config.nodes])


def probe_node(node: NodeConfig, timeout_s: float = HTTP_TIMEOUT_S) -> ProbedNode:
    """Read the node's status file and request its /status. Errors are recorded in the result."""
    probed = read_node_files(node)
    sent_ms = wall_ms()
    try:
        found = fetch(node, timeout_s)
    except NoAnswer as error:
        return replace(probed, error=error, processes=probed.processes or error.processes)
    ahead_ms = clock_ahead_ms(found.time_ms, sent_ms, wall_ms())
    return replace(probed, status=found, clock_ahead_ms=ahead_ms, not_ready_reason=found.document.not_ready_reason)


def read_node_files(node: NodeConfig) -> ProbedNode:
    """Read the status file of the node's supervisor on this machine, without sending a request."""
    written = status.read(node.supervisor_status_path)
    if not _writer_is_alive(written):
        elsewhere = _read_through_proc(node)
        if not _writer_is_alive(elsewhere):
            failed = written if written and written.get("state") == "failed" else {}
            is_damaged = failed.get("exit_code") == ExitCode.CORRUPT_DATA
            return ProbedNode(node, None, None, failed.get("reason"), exited_with_damage=is_damaged)
        written = elsewhere
    assert written is not None
    return ProbedNode(node, None, written, None, list(written.get("processes", [])))


def _writer_is_alive(written: dict[str, Any] | None) -> bool:
    identity = ProcessIdentity.parse(written)
    return identity is not None and identity.is_alive()


def _read_through_proc(node: NodeConfig) -> dict[str, Any] | None:
    """Read the status file of a supervisor that was started by another user, or with another TMPDIR.

    The lock file in the data directory identifies the supervisor's process, and the runtime directory with the status
    file is among the files that this process holds open. Returns None if this user may not inspect that process, and on
    systems without /proc.
    """
    owner = ProcessIdentity.parse(status.read(node.lock_path))
    if owner is None or not owner.is_alive():
        return None
    with contextlib.suppress(OSError):
        for opened in Path(f"/proc/{owner.pid}/fd").iterdir():
            with contextlib.suppress(OSError):  # closed meanwhile
                if Path(os.readlink(opened)).parts[-2:] == node.runtime_dir.parts[-2:]:
                    return status.read(opened / node.supervisor_status_path.name)
    return None


def record_failure(node: NodeConfig, reason: str) -> None:
    """Write a status file on behalf of a supervisor that failed without writing one."""
    with contextlib.suppress(OSError):  # the file is only informative
        node.runtime_dir.mkdir(mode=0o700, exist_ok=True)
    status.write(node.supervisor_status_path, {"node": node.name, "id": node.id, "state": "failed", "reason": reason})


def fetch(node: NodeConfig, timeout_s: float) -> NodeStatus:
    """Return the node's /status. Raises NoAnswer."""
    return status_of(_get(node, "/status", timeout_s))


def _get(node: NodeConfig, path: str, timeout_s: float) -> dict[str, Any]:
    """GET `path` with this command's token. Raises NoAnswer, also if the token file is unusable."""
    try:
        token = tokens.find(node.config.security.token_file)
    except ConfigInvalid as error:
        raise NoAnswer(str(error)) from error
    return get_once(node.me, path, int(timeout_s * 1000), tls.trust_of(node.config.security), token)
