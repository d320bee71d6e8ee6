"""Rebuilds a node with damaged data: removes it from the cluster, empties it, adds it as a learner, and promotes it.

Each step checks whether it is already done, so running the command again resumes an interrupted rebuild. The state
needed for that is kept next to the data directory, in NODE.rebuild.json, from before the first step until after the
last.

The damaged data is moved out of the data directory once the node is stopped and no longer a member. The directory
itself stays, its lock is held, and an identity file is written before the log is moved. So if the node is started
during a rebuild or after an interrupted one, it waits to learn its membership instead of founding a new cluster.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any, Protocol

from vaultdb import config as configuration
from vaultdb.cluster import preflight, processes, record, view
from vaultdb.cluster.joining import ADDRESS_FIELDS, JoinedIdentity
from vaultdb.cluster.launcher import control, node_control
from vaultdb.config import Config, NodeAddress, NodeConfig
from vaultdb.errors import ChangeRefused, IoFailed, Unavailable
from vaultdb.health.no_answer import NoAnswer
from vaultdb.maintenance.owner import copy_owner
from vaultdb.maintenance.progress import Advance
from vaultdb.maintenance.rebuild_plan import RebuildPlan, RebuildPlanFile
from vaultdb.runtime import checkpoint, clock
from vaultdb.runtime.failpoints import reach
from vaultdb.supervisor.ownership import DataLock

STALLED_MS = 120_000
"""A rebuild stops waiting for a node that has made no progress for this long."""
_STOP_GRACE_MS = 5_000
_POLL_MS = 200
_VOTING_ROLES = ("voter", "joining", "leaving")
_SOURCE = "rebuild"

Document = dict[str, Any]
Notify = Callable[[str], None]


class RemovalCheck(Protocol):
    """A check that raises Unavailable if a member must not be removed. `row` is the member's entry in the member list.
    `force` allows removing the leader.
    """

    def __call__(self, document: Document, row: Document, *, force: bool) -> None: ...


class RebuildTarget(Protocol):
    """The part of the admin client that a rebuild needs."""

    def members(self) -> Document: ...

    def change(self, *changes: Document) -> Document: ...

    def transfer(self, member: int | None) -> Document: ...


class Rebuild:
    """Rebuilds one node while the rest of the cluster keeps running. The node may be listed in the configuration, or
    may have joined later.
    """

    def __init__(
        self, config: Config, name: str, cluster: RebuildTarget, notify: Notify, check: RemovalCheck | None = None
    ) -> None:
        """Prepare to rebuild the node `name`. `check` raises Unavailable if the node must not be removed from the
        cluster. By default, removal is refused if the other voters would have no quorum, or if the node is the leader
        and the rebuild is not forced.
        """
        self._config = config
        self._name = name
        self._cluster = cluster
        self._notify = notify
        self._check = check or check_possible
        self._plan_file = RebuildPlanFile(config.data_path / f"{name}.rebuild.json")
        self._lock_path = config.data_path / f"{name}.rebuild.lock"

    def run(self, *, force: bool, discard: bool, progress: Callable[[int], AbstractContextManager[Advance]]) -> None:
        """Run the whole rebuild, and return once the node has its former role and is ready for requests.

        `progress` is called with the number of log entries to catch up on. Raises Unavailable if the node cannot be
        rebuilt now, AlreadyOwned if another process is rebuilding it, IoFailed, and any error with which the cluster
        refuses a change.
        """
        preflight.check_directory(self._config, self._name)
        with self._locked():
            plan = self._plan(force=force)
            node = self._stop_and_replace(plan)
            self._start(node)
            self._catch_up(plan, node, progress)
            self._clean_up(self._config.data_path / plan.aside, discard=discard)
        self._wait_until_ready(node)

    def replace(self) -> None:
        """Run the first half of a rebuild: remove the node from the cluster, move its data aside, and add it again as a
        learner. The caller must have stopped the node and hold its data lock.

        Raises Unavailable, AlreadyOwned, IoFailed, or any error with which the cluster refuses a change.
        """
        with self._locked():
            plan = self._plan(force=False)
            self._replace(plan, self._node(plan.me, (plan.me,)))

    def rejoin(self, progress: Callable[[int], AbstractContextManager[Advance]]) -> None:
        """Run the second half of a rebuild, once the node has been started: wait until it has caught up, and restore
        its former role. Does nothing if no rebuild is in progress.

        Raises Unavailable, AlreadyOwned, IoFailed, or any error with which the cluster refuses a change.
        """
        with self._locked():
            plan = self._plan_file.read()
            if plan is None:
                return
            if plan.moved:
                self._catch_up(plan, self._add_member(plan), progress)
            else:
                row = find_member(self._cluster.members(), self._name)
                if row is None or not (row["connected"] and row["caught_up"]):
                    raise Unavailable(
                        f"an earlier rebuild of {self._name} was interrupted before it replaced the data; run `vaultdb"
                        f" rebuild {self._name}` to resume it"
                    )
            self._clean_up(self._config.data_path / plan.aside, discard=False)

    def _catch_up(
        self, plan: RebuildPlan, node: NodeConfig, progress: Callable[[int], AbstractContextManager[Advance]]
    ) -> None:
        """Wait until the node has caught up, and promote it if it was a voter."""
        self._wait_until_caught_up(node, progress)
        if plan.votes:
            self._promote(node)
        reach("rebuild.caught_up")

    @contextlib.contextmanager
    def _locked(self) -> Iterator[None]:
        """Hold the rebuild lock during the block. Raises AlreadyOwned if another process is rebuilding the node."""
        lock = DataLock.acquire(self._lock_path)
        try:
            yield
        finally:
            lock.release()

    # The plan.

    def _plan(self, *, force: bool) -> RebuildPlan:
        """Return the saved state of an interrupted rebuild, from NODE.rebuild.json. If there is none or it is obsolete,
        check that the node can be removed, and save and return the state for a new rebuild.
        """
        plan = self._plan_file.read()
        document = self._cluster.members()
        row = find_member(document, self._name)
        if plan is not None and not self._is_obsolete(plan, row):
            self._notify(f"Resuming the interrupted rebuild of {self._name}.")
            if row is not None and not plan.moved:
                self._prepare_removal(document, row, force=force)
                # A spare may have replaced the node meanwhile.
                plan = replace(plan, votes=row["role"] in _VOTING_ROLES, spare=row.get("spare_override"))
                self._plan_file.write(plan)
            return plan
        if row is None:
            raise Unavailable(f"{self._name} is not a member of the cluster; add it with `vaultdb node --join`")
        self._prepare_removal(document, row, force=force)
        plan = RebuildPlan(
            _address(row),
            self._unused_aside_name(),
            row["role"] in _VOTING_ROLES,
            row["incarnation"],
            spare=row.get("spare_override"),
        )
        self._plan_file.write(plan)
        reach("rebuild.planned")
        return plan

    def _prepare_removal(self, document: Document, row: Document, *, force: bool) -> None:
        """Check that the node can be removed, and transfer the leadership if it leads.

        Raises Unavailable if the others would have no quorum without it, or if it runs on another machine.
        """
        self._check(document, row, force=force)
        me = _address(row)
        node = self._node(me, (me,))
        _check_disk(node)
        if not processes.of_node(node):
            self._wait_until_disconnected()
            if _responds(node):  # it may be cut off from the leader
                raise _runs_elsewhere(self._name)
        if document["leader"] == row["id"]:
            self._notify(f"Transferred leadership from {self._name} to node {self._cluster.transfer(None)['leader']}.")

    def _is_obsolete(self, plan: RebuildPlan, row: Document | None) -> bool:
        """Return whether `plan`, the saved state of a rebuild, was left over from an earlier rebuild that someone
        finished by hand.

        In that case the member list shows a different log id for the node than `plan` does, and the damage is in that
        newer log.
        """
        if row is None or row["incarnation"] in ("", plan.incarnation):
            return False
        if not plan.moved:
            return True
        if row["connected"] and row["caught_up"]:
            return False  # the node is healthy, so only the cleanup is left
        if plan.votes:
            return row["role"] in _VOTING_ROLES
        return view.read_node_files(self._node(plan.me, (plan.me,))).failure is not None

    def _unused_aside_name(self) -> str:
        """Return an unused name, with a timestamp, for the directory that will hold the damaged data."""
        stamp = clock.wall_ms() // 1000
        while (self._config.data_path / (name := f"{self._name}.damaged-{stamp}")).exists():
            stamp += 1
        return name

    # The steps.

    def _stop_and_replace(self, plan: RebuildPlan) -> NodeConfig:
        """Stop the node, replace its data, and return the configuration with which to start it again."""
        node = self._node(plan.me, (plan.me,))
        if not plan.moved:
            self._stop(node)
        with contextlib.ExitStack() as cleanup:
            if not plan.moved or not processes.of_node(node):  # an interrupted rebuild may have started it already
                cleanup.callback(DataLock.acquire(node.lock_path, grace_ms=_STOP_GRACE_MS).release)
            return self._replace(plan, node)

    def _replace(self, plan: RebuildPlan, node: NodeConfig) -> NodeConfig:
        """Remove the node from the cluster, move its data aside, and add it again. The caller must ensure that the node
        is stopped and cannot be started.
        """
        if not plan.moved:
            self._remove_member(plan, node)
        joined = self._add_member(plan)
        try:
            copy_owner(node.data_dir, self._config.data_path)
        except OSError as error:
            raise IoFailed(f"{error.filename or node.data_dir}: {error.strerror}") from error
        return joined

    def _remove_member(self, plan: RebuildPlan, node: NodeConfig) -> None:
        """Remove the node from the cluster, write its identity file, and move its data aside."""
        document = self._wait_until_disconnected()
        row = find_member(document, self._name)
        if row is not None:
            self._check(document, row, force=True)
            if plan.votes != (row["role"] in _VOTING_ROLES):
                raise Unavailable(f"the role of {self._name} has just changed; run the same command again")
            self._cluster.change({"change": "remove", "id": row["id"]})
            reach("rebuild.removed")
            self._notify(f"Temporarily removed {self._name} from the cluster.")
        others = [_address(other) for other in document["members"] if other["name"] not in (None, self._name)]
        identity = JoinedIdentity(self._config.cluster.name, document["cluster_id"], plan.me, (*others, plan.me))
        identity.write(node.identity_path)
        aside = self._config.data_path / plan.aside
        try:
            aside.mkdir(mode=0o700, exist_ok=True)
            for path in list(node.data_dir.iterdir()):
                if path not in (node.lock_path, node.identity_path, node.log_file):
                    path.rename(_unused_path(aside / path.name))
            copy_owner(aside, self._config.data_path)
            checkpoint.sync_directory(aside)
            checkpoint.sync_directory(node.data_dir)
            node.supervisor_status_path.unlink(missing_ok=True)  # the recorded failure concerns the old data
        except OSError as error:
            raise IoFailed(f"cannot move the contents of {node.data_dir} to {aside}: {error.strerror}") from error
        reach("rebuild.emptied")
        self._plan_file.write(replace(plan, moved=True))
        reach("rebuild.moved")
        self._notify(f"Moved its old data to {aside}.")

    def _wait_until_disconnected(self) -> Document:
        """Wait until the cluster has no connection to the node, and return the member list (/cluster/members).

        Raises Unavailable after a timeout.
        """
        deadline_ns = clock.deadline_after_ms(_STOP_GRACE_MS)
        while True:
            document = self._cluster.members()
            row = find_member(document, self._name)
            if row is None or not row["connected"]:
                return document
            if clock.ms_until(deadline_ns) <= 0:
                raise _runs_elsewhere(self._name)
            clock.sleep_ms(_POLL_MS)

    def _add_member(self, plan: RebuildPlan) -> NodeConfig:
        """Add the node as a learner unless it is a member, write its identity file, and return its configuration."""
        document = self._cluster.members()
        row = find_member(document, self._name)
        if row is None:
            listed = any(address.id == plan.me.id for address in self._config.nodes)
            change = {"change": "add", **asdict(plan.me)}
            if self._config.security.peers_file:
                from vaultdb.cluster.provisioning import credentials  # cryptography takes a while to load

                change["public_key"] = credentials.public_key_of(self._config, self._name)
            if plan.spare is not None:
                change["spare"] = plan.spare
            if not listed:
                del change["id"]  # the cluster assigns a new id
            document = self._cluster.change(change)
            reach("rebuild.added")
            row = find_member(document, self._name)
            if row is None:
                raise Unavailable(f"{self._name} was removed from the cluster during the rebuild")
            self._notify(f"Added {self._name} as a learner (id {row['id']}).")
        me = _address(row)
        others = [_address(other) for other in document["members"] if other["name"] not in (None, self._name)]
        node = self._node(me, (*others, me))
        JoinedIdentity(self._config.cluster.name, document["cluster_id"], me, (*others, me)).write(node.identity_path)
        reach("rebuild.identified")
        return node

    def _start(self, node: NodeConfig) -> None:
        if processes.of_node(node):
            return
        cluster = record.find(self._config)
        if cluster.launcher is not None and any(address.name == self._name for address in cluster.config.nodes):
            timeout_ms = self._config.supervisor.stop_deadline_ms + _STOP_GRACE_MS
            self._notify(control.send_command(cluster.config, "restart", node=self._name, timeout_ms=timeout_ms) + ".")
        else:
            self._notify(
                f"{self._name} is not managed by a launcher, so start it now in the usual way; this command will wait"
                " for it."
            )

    def _stop(self, node: NodeConfig) -> None:
        """Stop the node cleanly, or kill it if that takes too long. Its data is being discarded anyway."""
        living = [identity for identity in processes.of_node(node) if identity.is_alive()]
        if not living:
            return
        living[0].signal(signal.SIGTERM)  # the supervisor, which stops the others
        left = processes.wait_until_gone(living, self._config.supervisor.stop_deadline_ms + _STOP_GRACE_MS)
        if left:
            node_control.leave_down(node)
        for identity in left:
            identity.signal(signal.SIGKILL)
        left = processes.wait_until_gone(left, _STOP_GRACE_MS)
        if left:
            raise Unavailable(f"{self._name} did not stop in time (pid {', '.join(str(one.pid) for one in left)})")
        self._notify(f"Stopped {self._name}.")

    def _wait_until_caught_up(
        self, node: NodeConfig, progress: Callable[[int], AbstractContextManager[Advance]]
    ) -> None:
        """Wait until the node has caught up. Raises Unavailable if it fails, or makes no progress for STALLED_MS."""
        stall_timer = _StallTimer(self._name)
        reached, received_percent = 0, None
        with progress(_highest_match_index(self._cluster.members())) as advance:
            while (row := self._row()) is None or not (row["caught_up"] and row["connected"]):
                observed = view.probe_node(node)
                if observed.failure is not None:
                    raise Unavailable(f"{self._name} failed: {observed.failure}. See `vaultdb logs {self._name}`")
                if observed.status is not None and observed.status.received_percent != received_percent:
                    stall_timer, received_percent = _StallTimer(self._name), observed.status.received_percent
                now_at = reached if row is None else row["match_index"] or 0
                if now_at > reached:
                    stall_timer = _StallTimer(self._name)
                    advance(now_at - reached)
                    reached = now_at
                stall_timer.wait(f"it is still at index {reached}")
            advance(row["match_index"] - reached)

    def _promote(self, node: NodeConfig) -> None:
        stall_timer = _StallTimer(self._name)
        while (row := self._row()) is None or row["role"] not in _VOTING_ROLES:
            try:
                self._cluster.change({"change": "promote", "id": node.id})
            except (ChangeRefused, Unavailable) as error:  # it fell behind again, or the leader changed
                stall_timer.wait(f"it cannot be promoted: {error}")
        self._notify(f"{self._name} is now a voter.")

    def _wait_until_ready(self, node: NodeConfig) -> None:
        """Wait until the node answers requests. Its log can catch up before its storage and api processes have started.

        The rebuild is complete at this point and must not be repeated, so a timeout causes a notice and not an error.
        """
        deadline_ns = clock.deadline_after_ms(STALLED_MS)
        while not (observed := view.probe_node(node)).serves:
            if observed.error is not None and (observed.error.rejects_token or observed.error.certificate_error):
                return  # the node listens, but this command cannot read its status
            if observed.supervisor is None or clock.ms_until(deadline_ns) <= 0:
                reason = observed.failure or observed.not_ready_reason or observed.error
                self._notify(f"{self._name} has caught up, but is not ready: {reason}; see `vaultdb logs {node.name}`.")
                return
            clock.sleep_ms(_POLL_MS)

    def _clean_up(self, aside: Path, *, discard: bool) -> None:
        """Delete the rebuild's state file and lock file and, with `discard`, the damaged data.

        The state file is deleted first: the rest can be done by hand, whereas a leftover state file could make a later
        rebuild resume on the new data.
        """
        try:
            self._plan_file.path.unlink()
            checkpoint.sync_directory(self._config.data_path)
            reach("rebuild.ended")
            if discard and aside.exists():
                shutil.rmtree(aside)
            self._lock_path.unlink()
        except OSError as error:
            raise IoFailed(
                f"{self._name} was rebuilt, but {error.filename or aside} could not be deleted: {error.strerror}"
            ) from error

    # Helpers.

    def _node(self, me: NodeAddress, members: tuple[NodeAddress, ...]) -> NodeConfig:
        return NodeConfig(configuration.with_nodes(self._config, members, _SOURCE), me, joins=True)

    def _row(self) -> Document | None:
        """Return the node's entry in the cluster's member list, or None while no leader answers.

        Raises ChangeRefused if the node is no longer a member.
        """
        try:
            document = self._cluster.members()
        except Unavailable:
            return None
        row = find_member(document, self._name)
        if row is None:
            raise ChangeRefused(f"{self._name} was removed from the cluster during the rebuild")
        return row


class _StallTimer:
    """A deadline of STALLED_MS for a polling loop. Create a new one whenever there is progress."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._deadline_ns = clock.deadline_after_ms(STALLED_MS)

    def wait(self, state: str) -> None:
        """Sleep for one poll interval. After the deadline, raise Unavailable with `state` in the message instead."""
        if clock.ms_until(self._deadline_ns) <= 0:
            raise Unavailable(
                f"{self._name} has made no progress for {STALLED_MS // 1000} s ({state}); run the same command again"
                " to resume"
            )
        clock.sleep_ms(_POLL_MS)


def find_member(document: Document, name: str) -> Document | None:
    return next((row for row in document["members"] if row["name"] == name), None)


def check_possible(document: Document, row: Document, *, force: bool) -> None:
    """Raise Unavailable if the other voters would have no quorum without a member, or if that member is the leader and
    `force` is false. `document` is the member list, and `row` is the member's entry in it.
    """
    name = row["name"]
    voters = [member for member in document["members"] if member["role"] in _VOTING_ROLES]
    connected = sum(member["connected"] for member in voters if member["id"] != row["id"])
    needed = len(voters) // 2 + 1  # a quorum for the removal; the later promotion needs no larger one
    if connected < needed:
        raise Unavailable(
            f"{name} cannot be rebuilt: the leader can reach {connected} of the other voters, but a quorum requires"
            f" {needed}; check the other nodes with `vaultdb status`"
        )
    if document["leader"] == row["id"] and not force:
        raise Unavailable(
            f"{name} is the leader and appears to be healthy; use --force to transfer leadership and rebuild it anyway"
        )


def _responds(node: NodeConfig) -> bool:
    """Return whether the node answers a request for its status, even with an error."""
    try:
        view.fetch(node, view.PARALLEL_TIMEOUT_S)
    except NoAnswer as error:
        return error.status != 0
    return True


def _runs_elsewhere(name: str) -> Unavailable:
    return Unavailable(f"{name} is still running on another machine; run this command there")


def _check_disk(node: NodeConfig) -> None:
    """Raise Unavailable if the node's data directory is on a different file system than its parent directory, because
    the data then cannot be moved aside by renaming.
    """
    parent = node.config.data_path
    if node.data_dir.exists() and node.data_dir.stat().st_dev != parent.stat().st_dev:
        raise Unavailable(
            f"{node.name} cannot be rebuilt: {node.data_dir} is on a different disk from {parent}, so its data cannot"
            f" be moved aside; mount the disk at {parent}, or give the node a new directory with `vaultdb node --join`"
        )


def _unused_path(path: Path) -> Path:
    """Return `path`, with a suffix appended if that path already exists. This happens if the node was started when only
    half of its data had been moved aside.
    """
    while os.path.lexists(path):
        path = path.with_name(path.name + ".again")
    return path


def _highest_match_index(document: Document) -> int:
    """Return the highest log index that any member is known to have."""
    return max((row["match_index"] or 0 for row in document["members"]), default=0)


def _address(row: Document) -> NodeAddress:
    fields = {field: row[field] for field in ("id", "name", *ADDRESS_FIELDS)}
    return configuration.node_address(fields, "the members of the cluster")
