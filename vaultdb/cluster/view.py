"""A look at the cluster from outside: each node's /status over HTTP, and its supervisor's file where it is local."""

from __future__ import annotations

import contextlib
import http.client
import json
import os
from collections.abc import Collection, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from functools import cached_property
from pathlib import Path
from typing import Any

from vaultdb import limits
from vaultdb.config import Config, NodeConfig
from vaultdb.errors import ConfigInvalid, ExitCode, Forbidden, Unauthorized, Unavailable
from vaultdb.health.node_status import (
    REFUSAL_FIELDS,
    NodeStatus,
    parse_process,
    parse_service,
    parse_status,
    rebuild_processes,
)
from vaultdb.health.observations import ClusterObservation, NodeObservation, Observer, clock_ahead_ms
from vaultdb.net import tls, tokens
from vaultdb.runtime.clock import wall_ms
from vaultdb.supervisor import status
from vaultdb.supervisor.identity import ProcessIdentity

HTTP_TIMEOUT_S = 1.0
"""One node that hangs must not hide the others for long."""
_NOT_A_NODE = "something other than a VaultDB node answers there"
PARALLEL_TIMEOUT_S = 3.0
"""For nodes that are asked all at once: one whose processes hang says so after a second."""


@dataclass(frozen=True)
class ProbedNode:
    node: NodeConfig
    answer: dict[str, Any] | None
    """Of /status; None when the node did not answer."""
    supervisor: dict[str, Any] | None
    """Of the supervisor's status file; None when there is none or its writer is dead."""
    failure: str | None = None
    """Why the node ended, when it said so."""
    processes: list[dict[str, Any]] = field(default_factory=list)
    error: str | None = None
    """Why it did not answer, when it was asked."""
    is_refused: bool = False
    """Nobody listens at its address."""
    refuses_status: bool = False
    """It answers, but does not say how it is."""
    not_ready_reason: str | None = None
    """Why it does not serve, in its own words (api/gateway/readiness.py)."""
    rejects_token: bool = False
    """It answers, but tells nothing to whom this program shows itself as."""
    awaits_cluster: bool = False
    """It cannot check this program's token, because it has no data and waits to be added to a cluster."""
    certificate_error: str = ""
    """Why its certificate is not accepted, when that is why it did not answer."""
    clock_ahead_ms: int = 0
    """By how much its wall clock was ahead of this machine's when it answered, at least; negative: behind."""
    has_lost_data: bool = False
    """It has ended, or cannot check this program's token, because its data is damaged or lost."""

    @cached_property
    def status(self) -> NodeStatus | None:
        if self.answer is None:
            return None
        status = parse_status(self.answer)
        return status if self.not_ready_reason is None else replace(status, not_ready_reason=self.not_ready_reason)

    @property
    def observation(self) -> NodeObservation:
        """As the judge takes it."""
        return NodeObservation(
            address=self.node.me,
            status=self.status,
            error=self.failure or self.error or "",
            is_down=self.supervisor is None and (self.is_refused or self.error is None),
            refuses_status=self.refuses_status,
            rejects_token=self.rejects_token,
            certificate_error=self.certificate_error,
            processes=tuple(parse_process(process) for process in self.processes),
            clock_ahead_ms=self.clock_ahead_ms,
            service=parse_service((self.supervisor or {}).get("service")),
            has_lost_data=self.has_lost_data,
            awaits_cluster=self.awaits_cluster,
        )

    @property
    def role(self) -> str:
        if self.answer is not None:
            return str(self.answer.get("role") or "no role")
        if self.supervisor is not None:
            return "stopping" if self.supervisor.get("state") == "stopping" else "no answer"
        return "failed" if self.failure else "down"

    @property
    def serves(self) -> bool:
        return self.observation.serves

    @property
    def has_role(self) -> bool:
        """Its consensus process has said what its log holds."""
        return (self.answer or {}).get("role") is not None

    @property
    def is_starting(self) -> bool:
        """It runs on this machine, and nobody knows yet what its log holds."""
        return self.supervisor is not None and not (self.answer or {}).get("consensus")

    @property
    def activity(self) -> str:
        """Its role; whether that is all it can do; or the snapshot that it is receiving: until that is there, it can do
        nothing else.
        """
        if self.status is not None and self.status.received_percent is not None:
            return f"receiving a snapshot {self.status.received_percent} %"
        return self.role if self.not_ready_reason is None else f"{self.role}, not ready"

    @property
    def notice(self) -> str | None:
        """Why the others do not listen to it."""
        return None if self.status is None else self.status.notice

    @property
    def is_waiting_to_join(self) -> bool:
        """It has heard of a cluster that it is no member of, and has no data."""
        return self.awaits_cluster or (self.status is not None and self.status.awaits_cluster)

    @property
    def cluster_id(self) -> str | None:
        """Of the cluster that it belongs to."""
        return None if self.status is None else self.status.cluster_id

    @property
    def membership(self) -> dict[str, Any] | None:
        """The members as it knows them: `cluster_id`, `index`, and one row of each in `members`."""
        return ((self.answer or {}).get("consensus") or {}).get("membership") or None

    def to_json(self) -> dict[str, Any]:
        answer = self.answer or {}
        fields = {name: answer.get(name) for name in ("term", "commit_index", "applied_index")}
        return {
            "node": self.node.name, "id": self.node.id, "http": self.node.http_url, "role": self.role, **fields,
            "ready": self.serves, "not_ready_reason": self.not_ready_reason or self.error,
            "not_ready_ms": answer.get("not_ready_ms"),
            "failure": self.failure, "processes": self.processes,
        }  # fmt: skip


@dataclass(frozen=True)
class ClusterView:
    nodes: list[ProbedNode]

    def observation(self, observer: Observer | None = None) -> ClusterObservation:
        """What the nodes say, put together."""
        return ClusterObservation(tuple(view.observation for view in self.nodes), wall_ms(), observer or Observer())

    @property
    def leader_answer(self) -> dict[str, Any] | None:
        """The leader's answer, or that of a node that follows it."""
        leader = self.observation().leader
        if leader is None:
            return None
        reporters = [
            view
            for view in self.nodes
            if view.status is not None and leader.node_id in (view.node.id, view.status.leader_id)
        ]
        return max(reporters, key=lambda view: view.node.id == leader.node_id).answer

    @property
    def leader_name(self) -> str | None:
        cluster = self.observation()
        if cluster.leader is None:
            return None
        names = {member["id"]: member["name"] for member in self.members if member["name"]}
        return str(names.get(cluster.leader.node_id) or cluster.name_of(cluster.leader.node_id))

    @property
    def members(self) -> list[dict[str, Any]]:
        """As the leader told them; empty when none did."""
        membership = ((self.leader_answer or {}).get("consensus") or {}).get("membership") or {}
        return list(membership.get("members") or [])

    @property
    def lacks_quorum(self) -> bool:
        """Whether fewer voters are up than must agree, as far as the nodes that answer know them. False while a node of
        this machine starts: with a long log that may take minutes.
        """
        cluster = self.observation()
        is_known = any(status.voters for status in cluster.statuses.values())
        return (
            is_known
            and len(cluster.reachable_voters) < cluster.quorum
            and not any(view.is_starting for view in self.nodes)
        )

    @property
    def serves(self) -> bool:
        return self.observation().serves

    def all_serve_except(self, missing: Collection[int] = ()) -> bool:
        """A leader and every node do, but for `missing` ones and those that were removed from the cluster."""
        ids = {member["id"] for member in self.members}
        expected = [view for view in self.nodes if view.node.id not in missing and (not ids or view.node.id in ids)]
        return self.leader_answer is not None and all(view.serves for view in expected)


def probe_cluster(config: Config, timeout_s: float = HTTP_TIMEOUT_S) -> ClusterView:
    return ClusterView([probe_node(config.node(address.id), timeout_s) for address in config.nodes])


def probe_in_parallel(nodes: Sequence[NodeConfig]) -> list[ProbedNode]:
    """Ask all of them at once, also whether they are ready: several hosts that drop packets cost one
    PARALLEL_TIMEOUT_S.
    """

    def ask(node: NodeConfig) -> ProbedNode:
        observed = probe_node(node, PARALLEL_TIMEOUT_S)
        if observed.answer is None:
            return observed
        refusal = None
        try:
            fetch(node, "/health/ready", PARALLEL_TIMEOUT_S)
        except Unavailable as error:
            refusal = str(error)
        if refusal != observed.not_ready_reason:  # that has just changed, and with it what /status says
            again = probe_node(node, PARALLEL_TIMEOUT_S)
            observed = observed if again.answer is None else again
        return replace(observed, not_ready_reason=refusal)

    if not nodes:
        return []
    with ThreadPoolExecutor(len(nodes)) as threads:
        return list(threads.map(ask, nodes))


def read_cluster_files(config: Config) -> ClusterView:
    """For a cluster of which nothing runs here: whoever answers on its ports is somebody else's."""
    return ClusterView([read_node_files(config.node(address.id)) for address in config.nodes])


def probe_node(node: NodeConfig, timeout_s: float = HTTP_TIMEOUT_S) -> ProbedNode:
    """Its answer over HTTP beside what its files say."""
    observed = read_node_files(node)
    try:
        asked_ms = wall_ms()
        answer = fetch(node, "/status", timeout_s)
        ahead_ms = clock_ahead_ms(parse_status(answer).time_ms, asked_ms, wall_ms())
        refusal = answer.get("not_ready_reason")
        return replace(observed, answer=answer, clock_ahead_ms=ahead_ms, not_ready_reason=refusal, has_lost_data=False)
    except ValueError:
        return replace(observed, error=_NOT_A_NODE)
    except (Unavailable, Unauthorized, Forbidden) as error:
        is_refusing = error.__cause__ is None  # then it runs, and a failure in its files is an old one
        return replace(
            observed,
            error=str(error),
            is_refused=isinstance(error.__cause__, ConnectionRefusedError),
            refuses_status=is_refusing,
            rejects_token=not isinstance(error, Unavailable),
            awaits_cluster=bool(error.about.get("awaits_cluster")),
            has_lost_data=bool(error.about.get("lost_data")) if is_refusing else observed.has_lost_data,
            certificate_error=tls.verification_error(error.__cause__),
            processes=observed.processes or rebuild_processes(error.about),
        )


def read_node_files(node: NodeConfig) -> ProbedNode:
    """The status file of a supervisor on this machine, read without asking the node."""
    written = status.read(node.supervisor_status_path)
    if not _writer_is_alive(written):
        elsewhere = _read_through_proc(node)
        if not _writer_is_alive(elsewhere):
            failed = written if written and written.get("state") == "failed" else {}
            is_damaged = failed.get("exit_code") == ExitCode.CORRUPT_DATA
            return ProbedNode(node, None, None, failed.get("reason"), has_lost_data=is_damaged)
        written = elsewhere
    assert written is not None
    return ProbedNode(node, None, written, None, list(written.get("processes", [])))


def _writer_is_alive(written: dict[str, Any] | None) -> bool:
    identity = ProcessIdentity.parse(written)
    return identity is not None and identity.is_alive()


def _read_through_proc(node: NodeConfig) -> dict[str, Any] | None:
    """The status file of a supervisor that another user started, or one with another TMPDIR.

    The lock in the data directory names the supervisor, which holds its runtime directory open. None where this user
    may not look, and on systems without /proc.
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
    """Leave a status file for a supervisor that ended without one of its own."""
    with contextlib.suppress(OSError):  # it is information, not state
        node.runtime_dir.mkdir(mode=0o700, exist_ok=True)
    status.write(node.supervisor_status_path, {"node": node.name, "id": node.id, "state": "failed", "reason": reason})


def fetch(node: NodeConfig, path: str, timeout_s: float) -> dict[str, Any]:
    """The JSON object that a node answers with. Raises Unavailable with the reason when it does not, and with the
    node's own sentence when that refuses; Unauthorized or Forbidden when it wants another token.
    """
    connection = tls.connection(node.me.host, node.me.http_port, tls.trust_of(node.config.security), timeout_s)
    try:
        connection.request("GET", path, headers={"Connection": "close", **tokens.headers(_token_of(node))})
        response = connection.getresponse()
        body = json.loads(response.read(limits.MIB))
    except TimeoutError as error:
        raise Unavailable(f"no answer within {timeout_s:g} s") from error
    except OSError as error:
        raise Unavailable(tls.reason(error).lower().replace("tls", "TLS")) from error
    except (http.client.HTTPException, ValueError) as error:
        raise Unavailable(_NOT_A_NODE) from error
    finally:
        connection.close()
    if not isinstance(body, dict):
        raise Unavailable(_NOT_A_NODE)
    if response.status != 200:
        kind = {401: Unauthorized, 403: Forbidden}.get(response.status, Unavailable)
        refusal = kind(str(body.get("detail") or f"HTTP status {response.status}"))
        raise refusal.naming(**{name: body[name] for name in REFUSAL_FIELDS if name in body})
    return body


def _token_of(node: NodeConfig) -> str:
    """Raises Unavailable when there should be one."""
    try:
        return tokens.find(node.config.security.token_file)
    except ConfigInvalid as error:
        raise Unavailable(str(error)) from error
