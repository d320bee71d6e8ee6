"""Tests of recovery from a lost majority: the choice of survivor, the data that is kept, and interrupted recoveries."""

from __future__ import annotations

import os
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from tests.cluster.conftest import NODE, PROJECT, free_ports
from tests.cluster.fake_nodes import FakeNode
from tests.cluster.fake_nodes import membership as members_of
from tests.kv.node import as_decoded, by_key
from tests.maintenance.archives import ArchivedCluster
from tests.maintenance.survivors import CLUSTER_ID, FINGERPRINT, entry, leave, values_in
from tests.maintenance.test_backup import Answer
from tests.released import state
from tests.released.releases import NAMES, RELEASES
from vaultdb import config as configuration
from vaultdb.api.gateway.backup import Backup
from vaultdb.cli import Setting, cli
from vaultdb.cli.admin.recover import CONFIRMATION
from vaultdb.client.admin import ClusterAdmin
from vaultdb.cluster import discovery, preflight, view
from vaultdb.cluster.joining import JoinedIdentity
from vaultdb.cluster.launcher.children import EntryPoints
from vaultdb.config import Config, NodeAddress, StorageSettings
from vaultdb.consensus.log.wal import WriteAheadLog
from vaultdb.consensus.peers.roster import parse
from vaultdb.errors import Unavailable, WrongIdentity
from vaultdb.health.node_status import parse_status
from vaultdb.kv.commands import put
from vaultdb.kv.machine import StateMachine
from vaultdb.maintenance import stopped_node, survivors
from vaultdb.maintenance.archive import lineage
from vaultdb.raft.membership import NOBODY_YET, Membership
from vaultdb.raft.messages import Entry
from vaultdb.raft.state import HardState, Snapshot
from vaultdb.runtime import checkpoint, failpoints
from vaultdb.runtime.checkpoint import Manifest
from vaultdb.storage.db.cache import ValueCache
from vaultdb.storage.db.cached_store import CachedStore
from vaultdb.storage.db.engine import Engine
from vaultdb.supervisor.ownership import DataLock

LOG = [entry(index) for index in range(1, 61)]
BUMP = 1_000_000_000


@pytest.fixture
def config(tmp_path: Path) -> Config:
    """The configuration of five nodes, none of which has data yet."""
    ports = free_ports(16)
    text = 'data_dir = "data"\n' + "".join(NODE.format(id=i, ports=ports[3 * i : 3 * i + 3]) for i in range(5))
    (tmp_path / "c.toml").write_text(f"{text}\n[monitor]\nport = {ports[15]}\n")
    return configuration.load(tmp_path / "c.toml", environment={})


def recover(config: Config, source: Path, *options: str, typed: str = CONFIRMATION) -> Result:
    def no_parts() -> EntryPoints:
        raise AssertionError("nothing is to be started")

    arguments = ["recover", "--from", str(source), *options]
    setting = Setting(config.data_path.parent / "c.toml", no_parts)
    return CliRunner().invoke(cli, arguments, obj=setting, input=f"{typed}\n")


def content_of(directory: Path) -> dict[str, bytes]:
    return {str(path.relative_to(directory)): path.read_bytes() for path in directory.rglob("*") if path.is_file()}


def old_directories(config: Config) -> list[Path]:
    return list(config.data_path.glob("*.old-*"))


def test_a_survivor_becomes_a_new_cluster_with_all_its_data(config: Config) -> None:
    """Promise: all entries in the survivor's log are kept, even those not known to be committed. New revisions are
    higher than the old ones, and the old data is preserved.

    Planted bug: the log is replayed only up to the commit index.
    """
    source = leave(config, 3, LOG, applied=40, commit=45)
    before = content_of(source)
    done = recover(config, source)
    assert done.exit_code == 0, done.output
    assert "the last entry has term 2 and index 60" in done.output
    assert "up to index 60 (revision 60)" in done.output
    assert "the last 15 entries were committed" in done.output
    assert f"the next revision is {BUMP + 61}" in done.output
    found = values_in(source / "db")
    assert {key: value[:2] for key, value in found.items()} == {b"%d" % i: (b"of term 2", i) for i in range(1, 61)}

    log = WriteAheadLog(config.node(3).log_dir, config.cluster.name, 3, Membership((99,)))
    [(index, membership)] = log.memberships
    roster = parse(membership.context)
    assert (index, membership.voters, [*roster.members]) == (60, (3,), [3]), "it would wait for the lost nodes"
    assert roster.cluster_id not in ("", CLUSTER_ID), "nodes of the old cluster would be listened to"
    log.close()

    [moved] = old_directories(config)
    assert content_of(moved) == before
    assert sorted(path.name for path in config.data_path.iterdir()) == ["launcher.lock", "node3", moved.name]
    preflight.check(config)


def test_a_retry_of_a_write_of_the_old_cluster_is_answered_and_not_executed(config: Config) -> None:
    """Promise: the retry gets the original result and revision, even if the write was the last entry in the log."""
    source = leave(config, 3, LOG, applied=40)
    assert recover(config, source).exit_code == 0
    engine = Engine(source / "db", StorageSettings())
    machine = StateMachine(CachedStore(engine, ValueCache(1 << 20)))
    for index in (7, 60):
        machine.begin(machine.applied_index + 1, 0)
        [answer] = machine.apply(
            as_decoded([[1, put([(b"%d" % index, b"of term 2")]), by_key(b"once-%d" % index, FINGERPRINT)]])
        )
        assert answer[2] == index
        assert machine.revision == BUMP + 60, "it was executed again"
    engine.close()


def test_the_less_up_to_date_survivor_is_refused(config: Config) -> None:
    """Logs are compared by term and then by index, because a longer log with an older term may hold uncommitted
    entries.
    """
    longer = leave(config, 3, LOG, applied=60)
    newer = leave(config, 4, [*LOG[:49], entry(50, term=3)], applied=20)
    before = content_of(config.data_path)
    refused = recover(config, longer)
    assert refused.exit_code == 1
    assert f"{newer} has newer data: its last entry has term 3 and index 50" in refused.output
    assert content_of(config.data_path).keys() - before.keys() == set(), "something was begun"
    done = recover(config, newer)
    assert done.exit_code == 0, done.output
    assert {path.name.partition(".")[0] for path in old_directories(config)} == {"node3", "node4"}, (
        "one would start on old data"
    )
    assert not longer.exists()


def test_a_survivor_in_another_place_is_compared_too(config: Config, tmp_path: Path) -> None:
    """The other survivor's data is a copy that was fetched from its machine."""
    shorter = leave(config, 3, LOG[:50], applied=20)
    copy = leave(config, 4, LOG, applied=20).rename(tmp_path / "from-node4")
    refused = recover(config, shorter, "--other", str(copy))
    assert refused.exit_code == 1
    assert f"{copy} has newer data" in refused.output
    done = recover(config, copy, "--other", str(shorter))
    assert done.exit_code == 0, done.output
    assert len(values_in(config.node(4).database_dir)) == 60
    assert (copy / "log").is_dir(), "data in another place was moved"
    assert [path.name.partition(".")[0] for path in old_directories(config)] == ["node3"]


def test_recovery_is_refused_while_a_majority_survives(config: Config) -> None:
    """Planted bug: a cluster that was merely stopped is recovered as a smaller one."""
    for node in range(3):
        source = leave(config, node, LOG, applied=60)
    refused = recover(config, source, "--yes")
    assert refused.exit_code == 1
    assert "a majority (3 of the 5 voters) still have their data. Start those nodes" in refused.output


def test_a_log_that_replaced_a_lost_one_does_not_count_towards_a_majority(config: Config) -> None:
    end = stopped_node.read_log_end(leave(config, 0, LOG, applied=60))
    intact = [survivors.Survivor(f"node{node}", replace(end, node=node)) for node in (1, 2)]
    others = [intact[0], survivors.Survivor("node3", replace(end, node=3, is_replacement=True))]
    survivors.check_minority(end, others, "")
    with pytest.raises(Unavailable, match="3 of the 5 voters"):
        survivors.check_minority(end, [*others, intact[1]], "")


@pytest.mark.long
def test_a_second_cluster_is_not_recovered_beside_the_first(config: Config) -> None:
    """Here, the second recovery uses the old data that the first one moved aside."""
    leave(config, 3, LOG, applied=60)
    leave(config, 4, LOG, applied=60)
    assert recover(config, config.node(4).data_dir).exit_code == 0
    [old] = config.data_path.glob("node3.old-*")
    refused = recover(config, old, "--yes")
    assert f"{config.node(4).data_dir} has a different cluster id" in refused.output
    assert not config.node(3).data_dir.exists()


@pytest.mark.parametrize("typed", ["", "y", "yes", "the others are lost?"])
def test_nothing_happens_without_the_confirmation_phrase(config: Config, typed: str) -> None:
    source = leave(config, 3, LOG, applied=40)
    before = content_of(source)
    refused = recover(config, source, typed=typed)
    assert refused.exit_code == 1
    assert f'Type "{CONFIRMATION}"' in refused.output
    assert "The lost nodes must never start again" in refused.output
    assert "nothing was changed" in refused.output
    assert content_of(source) == before
    assert [path.name for path in config.data_path.iterdir()] == ["node3"]


def test_empty_nodes_that_were_started_in_place_of_the_lost_ones_do_not_count(config: Config) -> None:
    """Promise: empty nodes do not block a recovery, and cannot be its source.

    Planted bug: choosing the wrong directory on a machine with no other data creates an empty cluster.
    """
    for node in range(3):
        empty = config.node(node)
        WriteAheadLog(empty.log_dir, config.cluster.name, node, NOBODY_YET).close()
    refused = recover(config, empty.data_dir, "--yes")
    assert refused.exit_code == 1
    assert f"{empty.data_dir} is empty" in refused.output
    done = recover(config, leave(config, 3, LOG, applied=40))
    assert done.exit_code == 0, done.output
    assert len(old_directories(config)) == 1


def test_a_script_confirms_with_an_option(config: Config) -> None:
    source = leave(config, 3, LOG, applied=40)
    done = recover(config, source, "--yes", typed="")
    assert done.exit_code == 0, done.output
    assert "Type" not in done.output


def test_a_running_node_is_refused(config: Config) -> None:
    source = leave(config, 3, LOG, applied=40)
    lock = DataLock.acquire(source / "lock")
    try:
        refused = recover(config, source, "--yes")
    finally:
        lock.release()
    assert refused.exit_code == 1
    assert f"{source} is in use by pid {os.getpid()}" in refused.output
    assert old_directories(config) == []


def test_wrong_directories_are_refused_with_a_one_line_error(config: Config, tmp_path: Path) -> None:
    source = leave(config, 3, LOG, applied=40)
    leave(config, 2, LOG[:9], applied=3)
    (tmp_path / "log").mkdir()
    damaged = shutil.copytree(source, tmp_path / "damaged")
    newest = max((damaged / "log").iterdir())
    newest.write_bytes(newest.read_bytes()[:40] + b"?" + newest.read_bytes()[41:])
    for directory, options, phrase in (
        (tmp_path / "none", (), "is not a node's data directory"),
        (tmp_path, (), "contains no log"),
        (config.data_path, (), "is not a node's data directory"),
        (source, ("--set", "cluster.name=other"), "belongs to the cluster 'local', not to 'other'"),
        (source, ("--node", "node9"), "use --node to recover it as one of node0, node1"),
        (source, ("--node", "node2"), "data already exists"),
        (source, ("--node", "2"), "data already exists"),
        (source, ("--other", str(tmp_path / "none")), "is not a node's data directory"),
        (damaged, ("--data", str(tmp_path / "new")), "is damaged"),
    ):
        refused = recover(config, directory, "--yes", *options)
        assert (refused.exit_code, phrase in refused.output) == (1, True), refused.output
        assert "Traceback" not in refused.output
    assert old_directories(config) == []


def leaderless(me: NodeAddress, members: tuple[NodeAddress, ...], index: int) -> FakeNode:
    node = FakeNode(me, members_of(members))
    node.refusal = "there is no leader"
    node.status.update(role="follower", leader=None, leader_id=None)
    node.status["consensus"].update(last_term=2, stable_index=index)
    return node


@pytest.fixture
def running(config: Config, monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeNode]:
    """node4, which runs on another data directory. Its log ends like LOG, which the stopped node3 has."""
    monkeypatch.setattr(view, "PARALLEL_TIMEOUT_S", 30.0)
    leave(config, 3, LOG, applied=40)
    with closing(leaderless(config.nodes[4], config.nodes, 60)) as node:
        yield node


def refusal(config: Config, *options: str) -> str:
    """Check that node3 is not recovered, and return the output."""
    refused = recover(config, config.node(3).data_dir, "--yes", *options)
    assert (refused.exit_code, old_directories(config)) == (1, []), refused.output
    return refused.output


def test_a_later_term_counts_for_more_than_a_longer_log(config: Config, running: FakeNode) -> None:
    """Planted bug: survivors are compared by index, so entries that a later leader has replaced are recovered."""
    running.status["consensus"].update(last_term=1, stable_index=90)
    with closing(leaderless(config.nodes[2], config.nodes, 50)) as later:
        later.status["consensus"]["last_term"] = 3
        assert "node2 (running) has newer data: its last entry has term 3 and index 50" in refusal(config)
    done = recover(config, config.node(3).data_dir)
    assert done.exit_code == 0, done.output


def test_running_survivors_are_compared(config: Config, running: FakeNode) -> None:
    running.status["consensus"]["stable_index"] = 61
    assert "node4 (running) has newer data: its last entry has term 2 and index 61" in refusal(config)
    running.status["consensus"]["stable_index"] = 60
    done = recover(config, config.node(3).data_dir)
    assert done.exit_code == 0, done.output
    assert "assumed to be lost: node0, node1, node2." in done.output


def test_a_cluster_that_works_is_not_recovered(
    config: Config, running: FakeNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The node that answers is not even ready, but it has a leader."""
    running.status.update(leader={"id": "node1"}, leader_id=1)
    assert "node4 reports that the cluster still has a leader" in refusal(config)
    running.status["consensus"]["membership"]["cluster_id"] = "cd" * 16
    with monkeypatch.context() as remote:
        remote.setattr(discovery, "may_run_elsewhere", lambda _config: True)
        assert "node4 is running in a new cluster" in refusal(config)
    assert recover(config, config.node(3).data_dir).exit_code == 0, "an unrelated local cluster has these ports"


@pytest.mark.repeats("status")
@pytest.mark.parametrize("status", [401, 403, 429, 503])
def test_a_survivor_that_refuses_its_status_stops_the_recovery(config: Config, running: FakeNode, status: int) -> None:
    """Planted bug: a node without a status is treated as lost."""
    running.problem = status, {"detail": "not with this token"}
    assert "running node node4 has newer data than the node being recovered: not with this token" in refusal(config)
    assert "unknown node 'node9' in --ignore" in refusal(config, "--ignore", "node9")
    assert recover(config, config.node(3).data_dir, "--ignore", "4" if status == 403 else "node4").exit_code == 0


def test_an_incomplete_status_stops_the_recovery_unless_the_node_is_empty(config: Config, running: FakeNode) -> None:
    del running.status["consensus"]["last_term"]
    assert "too old to report where its log ends. Upgrade it, or stop node4" in refusal(config)
    running.status["consensus"] = None
    assert "consensus process is not responding" in refusal(config)
    running.problem = 503, {"detail": "no leader", "awaits_cluster": True}
    assert recover(config, config.node(3).data_dir).exit_code == 0


@pytest.mark.parametrize("port", ["http_port", "peer_port"])
def test_a_survivor_whose_api_hangs_or_is_down_stops_the_recovery(
    config: Config, monkeypatch: pytest.MonkeyPatch, port: str
) -> None:
    monkeypatch.setattr(view, "PARALLEL_TIMEOUT_S", 0.5)
    leave(config, 3, LOG, applied=40)
    with socket.create_server(("127.0.0.1", getattr(config.nodes[4], port))):
        assert "cannot check whether the running node node4 has newer data" in refusal(config)


@pytest.mark.parametrize("known_to", ["the log", "another survivor"])
def test_members_outside_the_configuration_are_checked(config: Config, running: FakeNode, known_to: str) -> None:
    members = (*config.nodes, NodeAddress(7, "node7", "127.0.0.1", *free_ports(3)))
    if known_to == "the log":
        shutil.rmtree(config.node(3).data_dir)
        leave(configuration.with_nodes(config, members, "test"), 3, LOG, applied=40)
    else:
        running.status["consensus"]["membership"] = members_of(members)
    with closing(leaderless(members[-1], members, 61)):
        assert "node7 (running) has newer data" in refusal(config)


@pytest.mark.usefixtures("running")
def test_an_old_copy_of_a_running_node_is_refused(config: Config) -> None:
    with closing(leaderless(config.nodes[3], config.nodes, 61)):
        assert "node3 (running) has newer data" in refusal(config)


def test_a_cluster_that_returns_during_the_prompt_is_not_recovered(
    config: Config, running: FakeNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("vaultdb.cli.admin.recover._confirm", lambda *_, **__: running.status.update(leader_id=1))
    assert "the cluster still has a leader" in recover(config, config.node(3).data_dir).output
    assert old_directories(config) == []


def test_survivors_next_to_the_source_are_compared_with_another_data_option(config: Config, tmp_path: Path) -> None:
    leave(config, 3, LOG[:50], applied=20)
    newer = leave(config, 4, LOG, applied=20)
    assert f"{newer} has newer data" in refusal(config, "--data", str(tmp_path / "new"))


@pytest.mark.long
def test_archived_revisions_are_not_reused_but_the_archive_is_not_required(
    config: Config, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def deny(_location: str, **_options: int) -> None:
        raise Unavailable("access is denied")

    source = leave(config, 3, LOG[:2], applied=2)
    with ArchivedCluster.writing(tmp_path / "archive") as cluster:
        cluster.write(*[put([(b"k", b"v")])] * 9)
    archive = ("--set", f"backup.archive={tmp_path / 'archive'}")
    assert "the archive has 7 revisions after" in refusal(config, *archive, "--bump-revisions", "5")
    monkeypatch.setattr(lineage, "open_store", deny)
    done = recover(config, source, *archive)
    assert done.exit_code == 0, done.output
    assert "access is denied" in done.stderr


def assert_recovered(config: Config, source: Path, before: dict[str, bytes]) -> None:
    """Check that repeating the command completes the recovery, and leaves nothing of the interrupted attempt."""
    done = recover(config, source, "--yes")
    assert done.exit_code == 0, done.output
    assert f"the next revision is {BUMP + 61}" in done.output
    assert len(values_in(source / "db")) == 60
    [moved] = old_directories(config)
    assert content_of(moved) == before
    assert sorted(path.name for path in config.data_path.iterdir()) == ["launcher.lock", "node3", moved.name]
    preflight.check(config)


@pytest.mark.long
def test_a_killed_recovery_starts_over(config: Config, tmp_path: Path) -> None:
    """Promise: until the new data is complete, the old data stays in place and its node can be started."""
    source = leave(config, 3, LOG, applied=40)
    before = content_of(source)
    token = tmp_path / "token"
    token.write_text("")
    command = [sys.executable, "-m", "vaultdb.cli", "recover", "--yes", "--from", str(source)]
    killed = subprocess.run(
        [*command, "--config", str(tmp_path / "c.toml")],
        cwd=PROJECT,
        env={**os.environ, failpoints.ENVIRONMENT: f"recover.made:{token}"},
        capture_output=True,
    )
    assert killed.returncode == -signal.SIGKILL, killed.stderr
    with pytest.raises(WrongIdentity, match="has no data for node0, node1, node2, node4"):  # as before the recovery
        preflight.check(config)
    assert content_of(source) == before
    assert_recovered(config, source, before)


class Killed(BaseException):
    """Simulates a kill. It is a BaseException, so no error handler catches it."""


@pytest.mark.parametrize("point", ["recover.planned", "recover.moved", "recover.placed"])
def test_a_recovery_killed_near_its_end_resumes(config: Config, monkeypatch: pytest.MonkeyPatch, point: str) -> None:
    """Promise: no node starts until the command has been run again.

    Planted bug: a node finds its directory empty, and founds a new cluster.
    """

    def die() -> None:
        raise Killed

    source = leave(config, 3, LOG, applied=40)
    before = content_of(source)
    monkeypatch.setitem(failpoints.armed, point, die)
    with pytest.raises(Killed):
        recover(config, source, "--yes")
    monkeypatch.delitem(failpoints.armed, point)
    with pytest.raises(WrongIdentity, match="run the same `recover` command again"):
        preflight.check(config)
    assert_recovered(config, source, before)


@pytest.mark.long
@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files away")
def test_files_recovered_by_root_belong_to_the_data_owner(config: Config) -> None:
    """Promise: the service user can start a node on the recovered data."""
    source = leave(config, 3, LOG, applied=40)
    os.chown(config.data_path, 4711, 4712)
    assert recover(config, source).exit_code == 0
    found = [path.lstat() for path in [source, *source.rglob("*")]]
    assert len(found) > 10
    assert {(one.st_uid, one.st_gid) for one in found} == {(4711, 4712)}


def test_a_snapshot_that_was_about_to_be_installed_counts(config: Config) -> None:
    """Promise: recovery starts from a received snapshot if the node was killed before installing it. In that case, the
    log begins after the snapshot and the database is older.

    Planted bug: only `db` is used as the starting state.
    """
    sender = leave(config, 4, LOG[:40], applied=40)
    source = leave(config, 3, LOG[:9], applied=9)
    received = source / "received" / "1f-1"
    received.parent.mkdir()
    engine = Engine(sender / "db", StorageSettings())
    index, revision, clock_ms = engine.checkpoint(received)
    engine.close()
    shutil.rmtree(sender)
    checkpoint.seal(received, Manifest(cluster="local", node=4, index=index, revision=revision, clock_ms=clock_ms))
    log = WriteAheadLog(config.node(3).log_dir, config.cluster.name, 3, Membership((99,)))
    tail = log.tail()
    membership = log.memberships[-1][1]
    log.written(tail.write(HardState(2, 0, 40), (), 1 << 20, snapshot=Snapshot(40, 2, membership)))
    log.written(tail.write(HardState(2, 0, 41), LOG[40:50], 1 << 20))
    tail.close()
    log.close()
    done = recover(config, source)
    assert done.exit_code == 0, done.output
    assert values_in(source / "db").keys() == {b"%d" % index for index in range(1, 51)}


@pytest.mark.parametrize("is_listed", [False, True])
def test_a_joined_node_is_recovered_as_a_joined_node(config: Config, is_listed: bool) -> None:
    """Promise: the node gets an identity file for the new cluster, because it is still started with `node --join`."""
    joined = config.nodes[4] if is_listed else NodeAddress(7, "node7", "127.0.0.1", *free_ports(3))
    grown = config if is_listed else configuration.with_nodes(config, (*config.nodes, joined), "test")
    source = leave(grown, joined.id, LOG, applied=40)
    JoinedIdentity(config.cluster.name, CLUSTER_ID, joined, grown.nodes, "127.0.0.2").write(source / "identity.json")
    done = recover(config, source)
    assert done.exit_code == 0, done.output
    identity = JoinedIdentity.read(source / "identity.json")
    assert identity is not None
    assert (identity.me, identity.members, identity.listen) == (joined, (joined,), "127.0.0.2")
    assert identity.cluster_id not in ("", CLUSTER_ID)
    assert joined in discovery.with_joined(config).nodes, "its old data, which was moved aside, hides it from commands"


@pytest.mark.repeats("release", quick=2)
@pytest.mark.parametrize("release", RELEASES, ids=NAMES)
def test_data_of_a_release_is_recovered(config: Config, release: Path, tmp_path: Path) -> None:
    """The nodes of that release were killed, so the newest writes are only in the log."""
    expected = state.expected(release)
    node = state.unpack(release, "killed", tmp_path) / "node1"
    done = recover(config, node)
    assert done.exit_code == 0, done.output
    keys = expected["keys"] | expected["late"]
    found = {key.decode(): value[0].hex() for key, value in values_in(config.node(1).database_dir).items()}
    assert found == keys


def test_overwritten_log_entries_are_not_replayed(config: Config) -> None:
    """After a log conflict, only the entries that replaced the conflicting ones are replayed."""
    replaced: list[Entry] = [*LOG[:30], *[entry(index, term=3) for index in range(25, 41)]]
    source = leave(config, 3, replaced, applied=20)
    done = recover(config, source)
    assert "the last entry has term 3 and index 40" in done.output
    found = values_in(source / "db")
    assert [found[b"%d" % index][0] for index in (24, 25, 40)] == [b"of term 2", b"of term 3", b"of term 3"]
    assert len(found) == 40


# Local backups of a single node.


def back_up(config: Config, *arguments: str) -> Result:
    setting = Setting(config.data_path.parent / "c.toml")
    return CliRunner().invoke(cli, ["backup", "--local", *arguments], obj=setting)


def test_a_stopped_node_is_backed_up_without_the_others(config: Config, tmp_path: Path) -> None:
    """Promise: the backup holds all data of the most up-to-date local node in regular files, and the node's data is
    unchanged.

    Planted bug: the backup contains links to the node's tables, which break when its disk is lost.
    """
    leave(config, 3, LOG[:50], applied=50)
    source = leave(config, 4, LOG, applied=40, commit=45)
    before = content_of(source)
    done = back_up(config, str(tmp_path / "b"))
    assert done.exit_code == 0, done.output
    assert "60 keys" in done.output
    assert f"The backup contains all data of {source}, up to term 2, index 60." in done.output
    assert "the last 15 entries were committed. Later writes may exist on other nodes." in done.output
    assert content_of(source) == before
    shutil.rmtree(config.data_path)
    assert [path for path in (tmp_path / "b").iterdir() if path.is_symlink()] == []
    assert list(tmp_path.glob("b.*")) == []
    runner = CliRunner()
    assert runner.invoke(cli, ["backup", "verify", str(tmp_path / "b")], obj=Setting()).exit_code == 0
    restored = runner.invoke(cli, ["restore", str(tmp_path / "b")], obj=Setting(tmp_path / "c.toml"))
    assert restored.exit_code == 0, restored.output
    assert len(values_in(config.node(0).database_dir)) == 60


def test_one_node_or_one_directory_is_chosen(config: Config, tmp_path: Path) -> None:
    leave(config, 3, LOG[:50], applied=50)
    copy = leave(config, 4, LOG, applied=40).rename(tmp_path / "copy")
    done = back_up(config, str(tmp_path / "b"), "--node", "node3")
    assert "term 2, index 50. All entries were committed." in done.output
    done = back_up(config, str(tmp_path / "c"), "--from", str(copy))
    assert "term 2, index 60" in done.output


@pytest.mark.long
def test_a_local_backup_that_cannot_be_made_leaves_nothing(config: Config, tmp_path: Path) -> None:
    nothing = back_up(config, str(tmp_path / "b"))
    assert "no node has readable data in" in nothing.output
    source = leave(config, 3, LOG, applied=40)
    [*_, table] = sorted((source / "db").glob("*.sst"))
    table.write_bytes(table.read_bytes()[:-1_000])
    damaged = back_up(config, str(tmp_path / "b"))
    assert damaged.exit_code == 1
    assert table.name in damaged.output
    lock = DataLock.acquire(source / "lock")
    running = back_up(config, str(tmp_path / "b"), "--from", str(source))
    lock.release()
    assert "is in use by pid" in running.output
    usage = CliRunner().invoke(cli, ["backup", "b", "--from", str(source)], obj=Setting(tmp_path / "c.toml"))
    assert (usage.exit_code, "--from requires --local" in usage.output) == (2, True)
    assert list(tmp_path.glob("b*")) == []


@pytest.mark.long
def test_a_running_node_is_asked_for_its_local_state(
    config: Config, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Promise: this works without a leader, and the output says that the node's log may have later entries."""
    backup_dir = tmp_path / "made"
    source = leave(config, 3, LOG, applied=60)
    assert back_up(config, str(backup_dir)).exit_code == 0
    tar = b"".join(Backup(backup_dir, checkpoint.load(backup_dir), lambda: None).chunks())
    requests: list[tuple[int, str]] = []

    def begin(_self: ClusterAdmin, _host: str, port: int, query: str) -> Answer:
        requests.append((port, query))
        return Answer(tar)

    monkeypatch.setattr(ClusterAdmin, "_begin_backup", begin)
    monkeypatch.setattr(view, "fetch", lambda *_: parse_status({"consensus": {"last_term": 2, "last_index": 64}}))
    lock = DataLock.acquire(source / "lock")
    try:
        done = back_up(config, str(tmp_path / "b"))
    finally:
        lock.release()
    assert done.exit_code == 0, done.output
    assert requests == [(config.nodes[3].http_port, "?consistency=stale")]
    assert (
        "that node3 had applied, up to index 60. Its log ended at term 2, index 64. To include the remaining entries,"
        " stop node3 and" in done.output
    )
