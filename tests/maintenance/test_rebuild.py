"""Tests of rebuilding a node: the steps, the cases that are refused, and resuming after any interruption."""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.cluster.conftest import free_ports
from tests.cluster.fake_cluster import Document, FakeMembers
from tests.cluster.fake_nodes import FakeNode, membership
from tests.cluster.test_joining import as_row
from vaultdb.cluster import processes, view
from vaultdb.cluster.joining import JoinedIdentity
from vaultdb.config import Config, NodeAddress
from vaultdb.consensus.process import first_membership
from vaultdb.errors import AlreadyOwned, Busy, ChangeRefused, IoFailed, Unavailable, Unknown, VaultError
from vaultdb.health.no_answer import NoAnswer
from vaultdb.health.node_status import parse_status
from vaultdb.maintenance import rebuild
from vaultdb.maintenance.rebuild import Rebuild
from vaultdb.raft.membership import NOBODY_YET
from vaultdb.runtime import failpoints
from vaultdb.supervisor.ownership import DataLock

REMOVED = {"change": "remove", "id": 2}
PROMOTED = {"change": "promote", "id": 2}


class Members(FakeMembers):
    """A fake cluster in which a new learner gets a new log id as soon as it is added, as if it had connected."""

    def __init__(self, *rows: Document) -> None:
        super().__init__(*rows)
        self.rows[2]["connected"] = False  # its disk is damaged
        self.requests = 0
        self.fails_at: int | None = None
        """The number of the request that gets no reply."""

    def _apply(self, change: Document) -> None:
        super()._apply(change)
        for row in self.rows:
            row["incarnation"] = row["incarnation"] or "00aa"

    def _fail(self) -> None:
        super()._fail()
        self.requests += 1
        if self.requests == self.fails_at:
            raise Unknown("no answer came in time")


@pytest.fixture
def config(monkeypatch: pytest.MonkeyPatch) -> Iterator[Config]:
    """The configuration of three nodes, of which node2 has damaged data."""
    directory = Path(tempfile.mkdtemp(prefix="vdb"))
    monkeypatch.setattr(tempfile, "tempdir", str(directory))
    ports = free_ports(9)
    nodes = tuple(
        NodeAddress(i, f"node{i}", "127.0.0.1", ports[3 * i], ports[3 * i + 1], ports[3 * i + 2]) for i in range(3)
    )
    found = Config(nodes=nodes, data_dir=str(directory / "data"))
    damage(found)
    yield found
    shutil.rmtree(directory)


def damage(config: Config) -> None:
    log = config.node(2).log_dir
    log.mkdir(parents=True)
    (log / "0000000000000001.log").write_bytes(b"damaged")


@pytest.fixture
def cluster(config: Config) -> Members:
    return Members(*(as_row(address) for address in config.nodes))


@pytest.fixture(autouse=True)
def short_timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rebuild, "STALLED_MS", 200)
    monkeypatch.setattr(rebuild, "_POLL_MS", 5)


@contextlib.contextmanager
def no_progress(_total: int) -> Iterator[Callable[[int], None]]:
    yield lambda _more: None


def run(config: Config, cluster: FakeMembers, name: str = "node2", **options: Any) -> list[str]:
    messages: list[str] = []
    given: dict[str, Any] = {"force": False, "discard": False, "progress": no_progress} | options
    Rebuild(config, name, cluster, messages.append).run(**given)
    return messages


def damaged_directories(config: Config) -> list[Path]:
    return list(config.data_path.glob("node2.damaged-*"))


def assert_rebuilt(config: Config, cluster: Members) -> None:
    [row] = [row for row in cluster.rows if row["name"] == "node2"]
    assert (row["id"], row["role"]) == (2, "voter")
    [moved] = damaged_directories(config)
    assert (moved / "log" / "0000000000000001.log").read_bytes() == b"damaged"
    node = config.node(2)
    assert sorted(path.name for path in node.data_dir.iterdir()) == ["identity.json", "lock"]
    identity = JoinedIdentity.read(node.identity_path)
    assert identity is not None
    assert identity.me == node.me
    assert set(identity.members) == set(config.nodes)
    assert list(config.data_path.glob("*.rebuild.*")) == []


def test_the_steps_run_in_order(config: Config, cluster: Members) -> None:
    """Promise: the damaged data is kept, and the node becomes a voter again with the same id and addresses."""
    output = run(config, cluster)
    added = {"change": "add", "id": 2, **{k: v for k, v in as_row(config.nodes[2]).items() if k in ADDED_FIELDS}}
    assert cluster.admin_requests == [REMOVED, added, PROMOTED]
    assert_rebuilt(config, cluster)
    assert any("start it now" in line for line in output), "nobody was told to start the node"


def test_the_rebuild_ends_when_the_node_is_ready(config, cluster, monkeypatch):
    """The log can catch up before the api process listens. A script may send requests as soon as `rebuild` returns."""
    refused = {"status": None, "error": NoAnswer("connection refused", refused=True)}
    starting = {"status": parse_status({"role": "follower"}), "not_ready_reason": "storage is starting"}
    results = [refused, starting, {"status": parse_status({"role": "follower", "ready": True})}]
    monkeypatch.setattr(view, "probe_node", lambda node: view.ProbedNode(node, supervisor={}, **results.pop(0)))
    monkeypatch.setattr(rebuild, "STALLED_MS", 60_000)
    run(config, cluster)
    assert results == []
    assert_rebuilt(config, cluster)


def test_a_node_that_never_becomes_ready_is_reported(config, cluster, monkeypatch):
    error = NoAnswer("connection refused", refused=True)
    monkeypatch.setattr(view, "probe_node", lambda node: view.ProbedNode(node, None, {}, error=error))
    notice = run(config, cluster)[-1]
    assert notice == "node2 has caught up, but is not ready: connection refused; see `vaultdb logs node2`."
    assert_rebuilt(config, cluster)


ADDED_FIELDS = ("name", "host", "http_port", "peer_port", "native_port")


def test_a_rebuilt_node_waits_to_receive_its_membership(config: Config, cluster: Members) -> None:
    """Promise: when the node is started from the configuration, it does not consider itself a voter with an empty log.

    Planted bug: `joins` is set only by `node --join`.
    """
    assert first_membership(config.node(2)) != NOBODY_YET
    run(config, cluster)
    assert config.node(2).joins
    assert first_membership(config.node(2)) == NOBODY_YET


@pytest.mark.long
@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files away")
def test_files_rebuilt_by_root_belong_to_the_data_owner(config: Config, cluster: Members) -> None:
    """Promise: the service user can open the new data directory, and delete the data that was moved aside."""
    os.chown(config.data_path, 4711, 4712)
    run(config, cluster)
    found = [path for path in config.data_path.rglob("*") if "node2" in str(path) and path.suffix != ".lock"]
    assert {path.lstat().st_uid for path in found} == {4711}, found


def test_a_lost_disk_is_rebuilt_too(config: Config, cluster: Members) -> None:
    shutil.rmtree(config.node(2).data_dir)
    run(config, cluster)
    assert cluster.admin_requests[-1] == PROMOTED


def test_discard_deletes_the_damaged_data_at_the_end(config: Config, cluster: Members) -> None:
    run(config, cluster, discard=True)
    assert damaged_directories(config) == []
    assert config.node(2).identity_path.exists()


def test_a_learner_is_rebuilt_as_a_learner(config: Config, cluster: Members) -> None:
    cluster.rows[2]["role"] = "learner"
    run(config, cluster)
    assert PROMOTED not in cluster.admin_requests


def test_a_node_that_joined_gets_the_id_that_the_cluster_gives(config: Config, cluster: Members) -> None:
    joined = NodeAddress(7, "late", "127.0.0.1", *free_ports(3))
    cluster.rows[2]["connected"] = True
    cluster.rows.append(as_row(joined) | {"connected": False})
    run(config, cluster, "late")
    assert "id" not in cluster.admin_requests[1]
    identity = JoinedIdentity.read(config.data_path / "late" / "identity.json")
    assert identity is not None
    assert identity.me.id == 5


# Refusals.


@pytest.mark.skipif(not os.path.isdir("/dev/shm"), reason="there is no second file system to write to")
def test_the_node_is_not_removed_if_its_data_cannot_be_moved_aside(config: Config, cluster: Members) -> None:
    """Planted bug: the problem is found only after the node has been removed, and the node is never added again."""
    with tempfile.TemporaryDirectory(dir="/dev/shm") as disk:
        if os.stat(disk).st_dev == os.stat(config.data_path).st_dev:
            pytest.skip("both are one file system")
        directory = config.node(2).data_dir
        shutil.copytree(directory, disk, dirs_exist_ok=True)
        shutil.rmtree(directory)
        directory.symlink_to(disk)
        with pytest.raises(Unavailable, match="is on a different disk from"):
            run(config, cluster)
    assert cluster.admin_requests == []


@pytest.mark.parametrize(
    ("connected", "roles", "is_possible"),
    [
        ((True, True, False), "vvv", True),
        ((True, False, False), "vvv", False),
        ((True, True, True), "vvl", True),
        ((True, False, True), "vvl", False),
        ((True, False, True), "vlv", False),
        ((True, True, True, True, True), "vvvvv", True),
        ((True, True, False, True, False), "vvvvv", True),
        ((True, False, False, True, False), "vvvvv", False),
    ],
)
def test_the_other_nodes_must_form_a_quorum(connected: tuple[bool, ...], roles: str, is_possible: bool) -> None:
    words = {"v": "voter", "l": "learner"}
    rows = [
        {"id": i, "name": f"node{i}", "connected": connected[i], "role": words[role]} for i, role in enumerate(roles)
    ]
    document: Document = {"leader": 0, "members": rows}
    with contextlib.nullcontext() if is_possible else pytest.raises(Unavailable, match="but a quorum requires"):
        rebuild.check_possible(document, rows[2], force=True)


class Process:
    """A fake process of the node, which runs until it receives a signal."""

    def __init__(self, row: Document) -> None:
        self.row = row

    def is_alive(self) -> bool:
        return bool(self.row["connected"])

    def signal(self, _number: int) -> None:
        self.row["connected"] = False


def runs_here(monkeypatch: pytest.MonkeyPatch, row: Document) -> None:
    process = Process(row)
    monkeypatch.setattr(processes, "of_node", lambda _node: [process] if process.is_alive() else [])


def test_a_leader_is_rebuilt_by_force_only(config: Config, cluster: Members, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster.leader = 2
    cluster.rows[2]["connected"] = True
    runs_here(monkeypatch, cluster.rows[2])
    with pytest.raises(Unavailable, match="node2 is the leader and appears to be healthy"):
        run(config, cluster)
    assert cluster.admin_requests == []
    assert config.node(2).log_dir.exists()
    cluster.rows.insert(0, cluster.rows.pop(0))

    def hand_over(member: int | None) -> Document:
        assert member is None
        cluster.leader = 0
        return {"leader": 0, "term": 5}

    cluster.transfer = hand_over  # type: ignore[method-assign]
    run(config, cluster, force=True)
    assert_rebuilt(config, cluster)


@pytest.mark.parametrize("name", ["node9", "", "../../etc/passwd", "NODE2", "2", "nöde", "-"])
def test_a_non_member_is_not_rebuilt(config: Config, cluster: Members, name: str) -> None:
    with pytest.raises(VaultError):
        run(config, cluster, name)
    assert cluster.admin_requests == []
    assert damaged_directories(config) == []


def test_locked_data_is_not_moved(config: Config, cluster: Members, monkeypatch: pytest.MonkeyPatch) -> None:
    """For example, systemd may have just restarted the node."""
    monkeypatch.setattr(rebuild, "_STOP_GRACE_MS", 50)
    lock = DataLock.acquire(config.node(2).lock_path)
    try:
        with pytest.raises(AlreadyOwned):
            run(config, cluster)
        assert config.node(2).log_dir.exists()
    finally:
        lock.release()
    run(config, cluster)
    assert cluster.admin_requests[-1] == PROMOTED


def test_waiting_for_a_node_that_does_not_come_up_times_out(config: Config, cluster: Members) -> None:
    apply = cluster._apply

    def added_but_never_caught_up(change: Document) -> None:
        apply(change)
        for row in cluster.rows:
            row["caught_up"] &= row["id"] != 2

    cluster._apply = added_but_never_caught_up  # type: ignore[method-assign]
    with pytest.raises(Unavailable, match=r"no progress .* still at index \d+.* again to resume"):
        run(config, cluster)
    cluster.rows[-1]["caught_up"] = True
    run(config, cluster)
    assert_rebuilt(config, cluster)


def test_a_concurrent_removal_of_the_node_ends_the_rebuild(config: Config, cluster: Members) -> None:
    def remove() -> None:
        cluster.rows = [row for row in cluster.rows if row["name"] != "node2"]

    failpoints.armed["rebuild.identified"] = remove
    try:
        with pytest.raises(ChangeRefused, match="was removed from the cluster"):
            run(config, cluster)
    finally:
        del failpoints.armed["rebuild.identified"]


@pytest.mark.parametrize("text", ["", "nonsense", "{}", '{"me": 3, "aside": "x", "votes": true}', "[" * 9_000])
def test_a_malformed_plan_reports_a_one_line_error(config: Config, cluster: Members, text: str) -> None:
    (config.data_path / "node2.rebuild.json").write_text(text)
    with pytest.raises(Unavailable, match="is not a valid rebuild plan"):
        run(config, cluster)
    assert cluster.admin_requests == []


def test_a_plan_cannot_name_a_path_outside_the_data_directory(config: Config, cluster: Members) -> None:
    plan = a_plan(config, aside="../outside")
    (config.data_path / "node2.rebuild.json").write_text(json.dumps(plan))
    with pytest.raises(Unavailable, match="is not a valid rebuild plan"):
        run(config, cluster)
    assert not (config.data_path.parent / "outside").exists()


def a_plan(config: Config, **fields: Any) -> dict[str, Any]:
    """Return the plan of a rebuild that began long ago."""
    known = {"aside": "node2.damaged-1", "votes": True, "incarnation": "00ff", "moved": True}
    return {"me": as_plan(config.nodes[2])} | known | fields


def as_plan(address: NodeAddress) -> dict[str, Any]:
    return {"id": address.id, "name": address.name, "host": address.host} | {
        port: getattr(address, port) for port in ("http_port", "peer_port", "native_port")
    }


# Interruptions.


class _Killed(BaseException):
    """Simulates a kill. It is a BaseException, so the command's error handlers do not catch it."""


POINTS = ["planned", "removed", "emptied", "moved", "added", "identified", "caught_up"]


@pytest.mark.parametrize("point", POINTS)
def test_rerunning_the_command_resumes_the_rebuild(config: Config, cluster: Members, point: str) -> None:
    """Promise: after a kill at any point, repeating the command completes the rebuild, and never moves good data aside.

    Planted bugs: the plan is not written before the first step; the data is moved aside twice.
    """

    def die() -> None:
        raise _Killed

    failpoints.armed[f"rebuild.{point}"] = die
    try:
        with pytest.raises(_Killed):
            run(config, cluster)
    finally:
        del failpoints.armed[f"rebuild.{point}"]
    output = run(config, cluster)
    assert "Resuming" in output[0]
    assert_rebuilt(config, cluster)
    assert not config.node(2).log_dir.exists()
    kinds = [change["change"] for change in cluster.admin_requests]
    assert kinds == ["remove", "add", "promote"][: len(kinds)] or point == "caught_up"


def test_a_lost_reply_at_any_step_is_harmless(config: Config) -> None:
    """Each request in turn gets no reply, and the command is repeated until it succeeds."""
    for number in range(1, 12):
        for path in config.data_path.iterdir():
            shutil.rmtree(path) if path.is_dir() else path.unlink()
        damage(config)
        fresh = Members(*(as_row(address) for address in config.nodes))
        fresh.fails_at = number
        for _ in range(3):
            try:
                run(config, fresh)
                break
            except (Unknown, Busy):
                continue
        assert_rebuilt(config, fresh)


# The wrong machine.


def test_a_node_that_runs_elsewhere_is_not_removed(
    config: Config, cluster: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Promise: on the wrong machine, the command changes nothing, either locally or in the cluster.

    Planted bug: any node that is not running locally is removed.
    """
    monkeypatch.setattr(rebuild, "_STOP_GRACE_MS", 50)
    shutil.rmtree(config.node(2).data_dir)
    cluster.rows[2]["connected"] = True
    with pytest.raises(Unavailable, match="node2 is still running on another machine; run this command there"):
        run(config, cluster)
    assert cluster.admin_requests == []
    assert not config.node(2).data_dir.exists()
    assert not (config.data_path / "node2.rebuild.json").exists()


@pytest.mark.parametrize("status", [200, 503])
def test_a_node_that_runs_elsewhere_without_a_leader_is_not_removed(
    config: Config, cluster: Members, monkeypatch: pytest.MonkeyPatch, status: int
) -> None:
    """Planted bug: only the leader is asked whether the node is running."""
    monkeypatch.setattr(view, "PARALLEL_TIMEOUT_S", 30.0)
    with contextlib.closing(FakeNode(config.nodes[2], membership(config.nodes))) as node:
        node.problem = status, {"node": "node2", "detail": "there is no leader"}
        with pytest.raises(Unavailable, match="on another machine"):
            run(config, cluster)
    assert cluster.admin_requests == []


def test_a_stopped_node_is_not_removed_while_the_others_see_it_connected(
    config: Config, cluster: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The local node is stopped, but it is not removed while a node with the same name is connected from elsewhere."""
    monkeypatch.setattr(rebuild, "_STOP_GRACE_MS", 50)
    cluster.rows[2]["connected"] = True
    here = dict(cluster.rows[2])
    runs_here(monkeypatch, here)
    with pytest.raises(Unavailable, match="on another machine"):
        run(config, cluster)
    assert not here["connected"]
    assert cluster.admin_requests == []
    assert (config.node(2).log_dir / "0000000000000001.log").exists()


def test_the_quorum_is_counted_again_before_the_removal(config: Config, cluster: Members) -> None:
    """Planted bug: the quorum is not checked again after resuming a plan, or after waiting for the node to stop."""
    cluster.rows.append(as_row(NodeAddress(3, "node3", "127.0.0.1", *free_ports(3))))

    def lose_one() -> None:
        cluster.rows[3]["connected"] = False

    failpoints.armed["rebuild.planned"] = lose_one
    try:
        for _ in range(2):
            with pytest.raises(Unavailable, match="but a quorum requires"):
                run(config, cluster)
    finally:
        del failpoints.armed["rebuild.planned"]
    assert cluster.admin_requests == []
    assert (config.node(2).log_dir / "0000000000000001.log").exists()


# Plans that were left behind.


def leave_plan(config: Config, **fields: Any) -> None:
    (config.data_path / "node2.rebuild.json").write_text(json.dumps(a_plan(config, **fields)))
    (config.data_path / "node2.damaged-1").mkdir()


@pytest.mark.parametrize("moved", [True, False])
def test_a_plan_from_earlier_damage_is_recreated(config: Config, cluster: Members, moved: bool) -> None:
    """Promise: if a rebuild gave up and its node was promoted manually, the next rebuild still removes the node and
    moves its data aside.

    Planted bug: an old plan is resumed regardless of what has happened to its node since.
    """
    leave_plan(config, incarnation="00ee", moved=moved)
    output = run(config, cluster)
    assert not any("Resuming" in line for line in output)
    assert cluster.admin_requests[0] == REMOVED
    (config.data_path / "node2.damaged-1").rmdir()
    assert_rebuilt(config, cluster)


def test_a_plan_for_a_healthy_node_is_just_closed(config: Config, cluster: Members) -> None:
    """The previous command was killed after promoting the node. Promise: good data is not moved aside."""
    leave_plan(config, incarnation="00ee")
    cluster.rows[2]["connected"] = True
    run(config, cluster)
    assert cluster.admin_requests == []
    assert config.node(2).log_dir.exists()
    assert not (config.data_path / "node2.rebuild.json").exists()


# Cleanup.


def test_discard_ends_the_plan_before_it_deletes(config: Config, cluster: Members) -> None:
    """Promise: a kill between these two steps leaves no plan that could mistake the new data for the damaged data.

    Planted bug: the plan is deleted after the data that it moved aside.
    """

    def die() -> None:
        raise _Killed

    failpoints.armed["rebuild.ended"] = die
    try:
        with pytest.raises(_Killed):
            run(config, cluster, discard=True)
    finally:
        del failpoints.armed["rebuild.ended"]
    assert not (config.data_path / "node2.rebuild.json").exists()
    assert len(damaged_directories(config)) == 1
    assert config.node(2).identity_path.exists()


def test_damaged_data_that_was_deleted_by_hand_is_not_moved_again(config: Config, cluster: Members) -> None:
    """An operator may delete it to free disk space while the rebuild is stalled."""

    def stall() -> None:
        raise _Killed

    failpoints.armed["rebuild.identified"] = stall
    try:
        with pytest.raises(_Killed):
            run(config, cluster)
    finally:
        del failpoints.armed["rebuild.identified"]
    shutil.rmtree(damaged_directories(config)[0])
    (config.node(2).log_dir).mkdir()
    run(config, cluster, discard=True)
    assert damaged_directories(config) == []
    assert config.node(2).log_dir.exists(), "the new data was taken for the damaged"
    assert [change["change"] for change in cluster.admin_requests] == ["remove", "add", "promote"]


def test_a_failed_deletion_reports_a_one_line_error(
    config: Config, cluster: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(path: Path) -> None:
        raise PermissionError(13, "Permission denied", str(path))

    with monkeypatch.context() as patch:
        patch.setattr(shutil, "rmtree", refuse)
        with pytest.raises(IoFailed, match=r"node2 was rebuilt, but .* could not be deleted: Permission denied"):
            run(config, cluster, discard=True)


# Starting the node during a rebuild.


@pytest.mark.parametrize("point", ["removed", "emptied", "moved", "added"])
def test_no_other_process_can_use_the_data_during_a_rebuild(config: Config, cluster: Members, point: str) -> None:
    """Promise: a supervisor that systemd restarts is refused while the command runs. If the command is killed, the
    supervisor finds the damaged data or an identity file, but never an empty directory in which it would found a
    cluster.

    Planted bug: the data directory is renamed along with its lock before the new one has an identity file.
    """
    seen: list[bool] = []

    def record_state() -> None:
        node = config.node(2)
        with pytest.raises(AlreadyOwned):
            DataLock.acquire(node.lock_path)
        seen.append(node.log_dir.exists() or node.joins)

    failpoints.armed[f"rebuild.{point}"] = record_state
    try:
        run(config, cluster)
    finally:
        del failpoints.armed[f"rebuild.{point}"]
    assert seen == [True]
    assert_rebuilt(config, cluster)


def test_new_files_in_a_half_emptied_directory_are_moved_too(config: Config, cluster: Members) -> None:
    (config.data_path / "node2.rebuild.json").write_text(json.dumps(a_plan(config, moved=False)))
    moved = config.data_path / "node2.damaged-1" / "log"
    moved.mkdir(parents=True)
    run(config, cluster)
    assert (moved.parent / "log.again" / "0000000000000001.log").exists()
    assert not config.node(2).log_dir.exists()
