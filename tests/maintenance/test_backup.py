"""Tests of receiving, verifying and restoring backups. Receiving and restoring are all-or-nothing operations."""

from __future__ import annotations

import dataclasses
import errno
import hashlib
import http.client
import io
import json
import os
import random
import shutil
import signal
import stat
import subprocess
import sys
import tarfile
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest
from click.testing import CliRunner, Result
from rich.console import Console
from structlog.testing import capture_logs

from tests.cluster.conftest import NODE, PROJECT, free_ports
from tests.cluster.fake_cluster import row
from tests.consensus.programs import NEWER
from tests.storage.history.test_retention import Node
from tests.storage.history.test_search import HistoryHarness, switch_times
from vaultdb import config as configuration
from vaultdb import limits, versions
from vaultdb.api.gateway.backup import Backup
from vaultdb.cli import Setting, cli
from vaultdb.cli.console import report_errors
from vaultdb.client.admin import ClusterAdmin
from vaultdb.cluster import preflight, record
from vaultdb.cluster.launcher.children import EntryPoints
from vaultdb.config import Config, LoggingSettings, NodeConfig, StorageSettings
from vaultdb.consensus.log.wal import WriteAheadLog
from vaultdb.consensus.peers.roster import parse
from vaultdb.consensus.snapshots.store import ReceivedSnapshots
from vaultdb.errors import (
    AlreadyOwned,
    CorruptData,
    ExitCode,
    Forbidden,
    IoFailed,
    Unavailable,
    VaultError,
    WrongIdentity,
)
from vaultdb.health.node_status import parse_status
from vaultdb.kv.encoding.retention import PrefixRule
from vaultdb.kv.encoding.rows import formats
from vaultdb.kv.machine import AppliedPosition
from vaultdb.maintenance import backup, progress, recover, restore, verify
from vaultdb.maintenance.progress import size_text
from vaultdb.raft.membership import Membership
from vaultdb.runtime import checkpoint, disks, failpoints, logs, verified_backups
from vaultdb.runtime.checkpoint import MANIFEST_NAME, Manifest
from vaultdb.runtime.clock import wall_ms
from vaultdb.runtime.supervisor_link import SupervisorLink
from vaultdb.storage.db.engine import Engine
from vaultdb.storage.db.layout import FORMAT_KEY
from vaultdb.storage.db.tuning import LEVEL0_FILES_STOP
from vaultdb.storage.snapshots import inspection
from vaultdb.supervisor import restore_note
from vaultdb.supervisor.ownership import DataLock, restoring_dir
from vaultdb.supervisor.supervisor import START_ORDER
from vaultdb.wire import ipc

KEYS = 500
POSITION = AppliedPosition(applied_index=40, revision=39, clock_ms=1_790_000_000_000)


def ignore(_more: int) -> None:
    """A progress callback that does nothing."""


@pytest.fixture(scope="module")
def original(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A backup of a small database, as a node would send it. Tests must not modify it."""
    directory = tmp_path_factory.mktemp("original")
    engine = Engine(directory / "db", StorageSettings())
    for number in range(KEYS):
        engine.write({b"key/%d" % number: (b"v" * 100, 1 + number % 39)}, POSITION._replace(revision=38))
    engine.write({}, POSITION, events=[(39, POSITION.clock_ms, [b"key/499", b"v" * 100])])
    engine.flush()
    engine.checkpoint(directory / "backup")
    engine.close()
    index, revision, clock_ms = POSITION
    origin = Manifest(cluster="local", node=0, index=index, revision=revision, clock_ms=clock_ms, cluster_id="ab" * 16)
    checkpoint.seal(directory / "backup", dataclasses.replace(origin, created="2026-01-02T03:04:05Z", version="1"))
    return directory / "backup"


@pytest.fixture
def source(original: Path, tmp_path: Path) -> Path:
    """A copy that a test may damage."""
    shutil.copytree(original, tmp_path / "source")
    return tmp_path / "source"


def tar_of(directory: Path) -> bytes:
    return b"".join(Backup(directory, checkpoint.load(directory), lambda: None).chunks())


def received(data: bytes, target: Path, size_bytes: int | None = None) -> Manifest:
    return backup.receive(io.BytesIO(data), len(data) if size_bytes is None else size_bytes, target, ignore)


def content_of(directory: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in directory.iterdir()}


def tables_of(directory: Path) -> list[Path]:
    return sorted(directory.glob("*.sst"))


# Receiving.


def test_the_received_backup_matches_the_sent_one(original: Path, tmp_path: Path) -> None:
    """Promise: the complete directory appears with no temporary one left, and the progress adds up to the total
    size.
    """
    data = tar_of(original)
    results: list[int] = []
    manifest = backup.receive(io.BytesIO(data), len(data), tmp_path / "new" / "b", results.append)
    assert sum(results) == len(data)
    assert content_of(tmp_path / "new" / "b") == content_of(original)
    assert manifest == checkpoint.load(original)
    assert [path.name for path in (tmp_path / "new").iterdir()] == ["b"]


def test_the_target_may_be_an_empty_directory(original: Path, tmp_path: Path) -> None:
    (tmp_path / "b").mkdir(mode=0o755)
    received(tar_of(original), tmp_path / "b")
    assert content_of(tmp_path / "b") == content_of(original)
    assert mode_of(tmp_path / "b") == 0o700, "everybody can read all data"


@pytest.fixture(params=["working directory", "link", "volume"])
def existing(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """An empty directory that cannot be replaced by renaming another one."""
    (tmp_path / "disk").mkdir()
    if request.param == "working directory":
        monkeypatch.chdir(tmp_path / "disk")
        return Path()
    if request.param == "volume":
        (tmp_path / "disk" / "lost+found").mkdir(mode=0)
        return tmp_path / "disk"
    (tmp_path / "link").symlink_to("disk")
    return tmp_path / "link"


@pytest.mark.long
def test_an_existing_directory_is_filled_in_place(original: Path, existing: Path, config: Config) -> None:
    """The backup can then be verified and restored. `backup --local` can also write to such a directory."""
    inode, before = existing.stat().st_ino, set(os.listdir(existing))
    manifest = received(tar_of(original), existing)
    assert set(os.listdir(existing)) - before == set(os.listdir(original))
    for arguments in (["backup", "verify"], ["restore"]):
        done = command(config, *arguments, str(existing))
        assert done.exit_code == 0, done.output
    backup.discard(existing, manifest, keep_directory=True)
    assert set(os.listdir(existing)) == before
    for arguments in (["backup", "--local", "--from", str(config.node(0).data_dir)], ["backup", "verify"]):
        assert "500 keys" in command(config, *arguments, str(existing)).output
    assert existing.stat().st_ino == inode
    assert {mode_of(table) for table in tables_of(existing)} == {0o600}


def test_a_backup_in_place_has_no_manifest_until_it_is_complete(
    original: Path, existing: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each rename fails in turn. The state before it is the one that a killed command would leave."""
    before, rename, left = set(os.listdir(existing)), Path.rename, 0

    def failing(path: Path, target: Path) -> Path:
        nonlocal left
        assert not (existing / MANIFEST_NAME).exists()
        left -= 1
        if left == -1:
            raise OSError(errno.EIO, "Input/output error")
        return rename(path, target)

    monkeypatch.setattr(Path, "rename", failing)
    for renames in range(len(os.listdir(original))):
        left = renames
        with pytest.raises(IoFailed):
            received(tar_of(original), existing)
        assert set(os.listdir(existing)) == before


def test_a_backup_works_on_a_volume_without_permission_support(
    original: Path, existing: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def chmod(*_: object) -> None:
        raise OSError(errno.EOPNOTSUPP, "Operation not supported")

    monkeypatch.setattr(Path, "chmod", chmod)
    assert received(tar_of(original), existing) == verify.load(existing)


def test_a_file_that_appears_during_a_backup_stays(original: Path, existing: Path) -> None:
    data = tar_of(original)
    with pytest.raises(Unavailable, match="another process wrote to"):
        backup.receive(io.BytesIO(data), len(data), existing, lambda _: (existing / "mine").touch())
    assert disks.names_in(existing) == {"mine"}


def test_a_damaged_backup_is_deleted_but_not_its_directory(
    source: Path, existing: Path, config: Config, monkeypatch: pytest.MonkeyPatch
) -> None:
    flip(largest_table(source), 2_000)
    checkpoint.seal(source, checkpoint.load(source))
    monkeypatch.setattr(ClusterAdmin, "backup", lambda _: Answer(tar_of(source)))
    assert "the backup was deleted" in command(config, "backup", str(existing)).output
    assert disks.names_in(existing) == set()


def test_sigterm_leaves_nothing(
    original: Path, existing: Path, config: Config, monkeypatch: pytest.MonkeyPatch
) -> None:
    def terminate(*_: object) -> None:
        assert callable(signal.getsignal(signal.SIGTERM))
        signal.raise_signal(signal.SIGTERM)

    monkeypatch.setattr(ClusterAdmin, "backup", lambda _: Answer(tar_of(original)))
    monkeypatch.setattr(backup, "_write", terminate)
    assert command(config, "backup", str(existing)).exit_code == 128 + signal.SIGTERM
    assert disks.names_in(existing) == set()
    monkeypatch.setattr(restore, "_copy", terminate)
    assert command(config, "restore", str(original)).exit_code == 128 + signal.SIGTERM
    assert_no_node_has_data(config)


def test_an_unusable_target_is_refused_before_a_node_is_asked(
    tmp_path: Path, config: Config, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "link").symlink_to("unmounted")
    (tmp_path / "file").touch()
    monkeypatch.setattr(os, "access", lambda _path, mode: not mode & os.W_OK)
    for name, fault in (
        ("link", "link is a link to unmounted, which does not exist"),
        ("link/monday", "link is a link to unmounted, which does not exist"),
        ("file/monday", "file is not a directory"),
        ("new/monday", f"{tmp_path} is not writable"),
    ):
        assert fault in command(config, "backup", str(tmp_path / name)).output


def test_a_node_is_restored_into_its_existing_directory(source: Path, existing: Path, config: Config) -> None:
    node = config.node(1)
    config.data_path.mkdir()
    node.data_dir.symlink_to(existing.absolute())
    before = set(os.listdir(existing))
    manifest = verify.load(source)
    (source / "extra").touch()
    with pytest.raises(CorruptData):
        restore.restore(config, source, manifest, 1_000, ignore)
    assert set(os.listdir(existing)) == before
    with pytest.raises(Unavailable, match="is a symbolic link; remove the link"):
        recover.target_of(config, source, cast(Any, SimpleNamespace(cluster=config.cluster.name, node=1)), None)
    (source / "extra").unlink()
    restore.restore(config, source, manifest, 1_000, ignore)
    assert set(os.listdir(existing)) - before == set(os.listdir(config.node(0).data_dir))
    assert inspection.inspect(node.database_dir, ignore).keys == KEYS
    preflight.check(config)


def mode_of(path: Path) -> int:
    return stat.S_IMODE(path.stat().st_mode)


def assert_nothing_is_left(target: Path) -> None:
    assert not target.exists()
    assert list(target.parent.glob(f"{target.name}*")) == []


def test_a_truncated_stream_leaves_nothing(original: Path, tmp_path: Path) -> None:
    """This holds even if only the trailing zeros are missing, because the receiver cannot know what else was to follow.

    Planted bug: tarfile's streaming mode is used, which accepts a tar that ends after any member.
    """
    data = tar_of(original)
    for size_bytes in {
        0,
        1,
        511,
        512,
        513,
        len(data) - 1,
        len(data) - 512,
        len(data) - 1024,
        *range(0, len(data), 997),
    }:
        with pytest.raises(Unavailable, match=f"after {size_text(size_bytes)} of {size_text(len(data))}"):
            received(data[:size_bytes], tmp_path / "b", len(data))
        assert_nothing_is_left(tmp_path / "b")


@pytest.mark.parametrize(
    "error", [ConnectionResetError("reset"), http.client.IncompleteRead(b""), TimeoutError("slow")]
)
def test_a_broken_connection_leaves_nothing(original: Path, tmp_path: Path, error: Exception) -> None:
    data = tar_of(original)

    class Broken(io.BytesIO):
        def read(self, size: int | None = -1, /) -> bytes:
            if self.tell() > len(data) // 2:
                raise error
            return super().read(size)

    with pytest.raises(Unavailable, match="was interrupted after"):
        backup.receive(Broken(data), len(data), tmp_path / "b", ignore)
    assert_nothing_is_left(tmp_path / "b")


def test_ctrl_c_leaves_nothing(original: Path, tmp_path: Path) -> None:
    data = tar_of(original)

    def interrupt(_more: int) -> None:
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        backup.receive(io.BytesIO(data), len(data), tmp_path / "b", interrupt)
    assert_nothing_is_left(tmp_path / "b")


@pytest.mark.long
def test_a_flipped_byte_is_noticed_or_does_not_matter(original: Path, tmp_path: Path) -> None:
    """Promise: if a backup is received without an error, its files equal the original ones."""
    data = tar_of(original)
    noticed = 0
    positions = range(0, len(data), 211)
    for at in positions:
        flipped = data[:at] + bytes([data[at] ^ 0x41]) + data[at + 1 :]
        target = tmp_path / "b"
        try:
            received(flipped, target)
        except (CorruptData, Unavailable):
            noticed += 1
            assert_nothing_is_left(target)
        else:
            files = {file.name for file in checkpoint.load(original).files}
            there = content_of(target)
            assert {name: there[name] for name in files} == {name: content_of(original)[name] for name in files}
            shutil.rmtree(target)
    assert noticed > len(positions) // 2


def test_a_damaged_file_is_reported_by_name(source: Path, tmp_path: Path) -> None:
    [table, *_] = tables_of(source)
    flip(table)
    with pytest.raises(CorruptData, match=table.name):
        received(tar_of(source), tmp_path / "b")
    assert_nothing_is_left(tmp_path / "b")


def make_tar(*members: tuple[str, bytes], kind: bytes = tarfile.REGTYPE) -> bytes:
    """Return a tar of `members`. The first is a regular file, and the others have the type `kind`."""
    output = io.BytesIO()
    with tarfile.open(fileobj=output, mode="w", format=tarfile.GNU_FORMAT) as tar:
        for number, (name, content) in enumerate(members):
            info = tarfile.TarInfo(name)
            info.size = len(content)
            info.type = kind if number else tarfile.REGTYPE
            tar.addfile(info, io.BytesIO(content))
    return output.getvalue()


def tar_header(name: str, size_bytes: int) -> bytes:
    """Return a tar header with any size. Planted bug: a negative size makes the receiver read forever."""
    info = tarfile.TarInfo(name)
    info.size = size_bytes
    return info.tobuf(tarfile.GNU_FORMAT)


def manifest_of(*files: tuple[str, bytes], **fields: Any) -> bytes:
    listed = [{"name": n, "bytes": len(c), "sha256": hashlib.sha256(c).hexdigest()} for n, c in files]
    known = {"format": 1, "cluster": "c", "node": 0, "index": 1, "revision": 1, "clock_ms": 1, "files": listed}
    return json.dumps(known | fields).encode()


GOOD = ("000001.sst", b"table")


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"\0" * 10_240,
        b"<html>404</html>".ljust(512, b" "),
        os.urandom(2_048),
        make_tar(GOOD),
        make_tar((MANIFEST_NAME, b"nonsense")),
        make_tar((MANIFEST_NAME, b"\xff\xfe")),
        make_tar((MANIFEST_NAME, b"[" * 100_000)),
        make_tar((MANIFEST_NAME, b"[]")),
        make_tar((MANIFEST_NAME, b"{}")),
        make_tar((MANIFEST_NAME, manifest_of(GOOD, format=2)), GOOD),
        make_tar((MANIFEST_NAME, manifest_of(GOOD, index=-1)), GOOD),
        make_tar((MANIFEST_NAME, manifest_of(GOOD, index="1")), GOOD),
        make_tar((MANIFEST_NAME, manifest_of(GOOD, GOOD)), GOOD, GOOD),
        make_tar((MANIFEST_NAME, manifest_of(("../escape", b"x"))), ("../escape", b"x")),
        make_tar((MANIFEST_NAME, manifest_of(("/tmp/escape", b"x"))), ("/tmp/escape", b"x")),
        make_tar((MANIFEST_NAME, manifest_of((MANIFEST_NAME, b"x"))), (MANIFEST_NAME, b"x")),
        make_tar((MANIFEST_NAME, manifest_of(GOOD))),
        make_tar((MANIFEST_NAME, manifest_of(GOOD)), ("000002.sst", b"table")),
        make_tar((MANIFEST_NAME, manifest_of(GOOD)), ("000001.sst", b"tab")),
        make_tar((MANIFEST_NAME, manifest_of(GOOD)), ("000001.sst", b"tablE")),
        make_tar((MANIFEST_NAME, manifest_of(GOOD)), GOOD, ("more", b"x")),
        make_tar((MANIFEST_NAME, manifest_of(("000001.sst", b""))), ("000001.sst", b""), kind=tarfile.SYMTYPE),
        make_tar((MANIFEST_NAME, manifest_of(("000001.sst", b""))), ("000001.sst", b""), kind=tarfile.DIRTYPE),
        make_tar((MANIFEST_NAME, manifest_of(("000001.sst", b""))), ("000001.sst", b""), kind=tarfile.CHRTYPE),
        tar_header(MANIFEST_NAME, -1),
        tar_header(MANIFEST_NAME, -(1 << 40)),
    ],
)
def test_an_invalid_backup_is_refused_and_leaves_no_files(tmp_path: Path, data: bytes) -> None:
    with pytest.raises((CorruptData, Unavailable)):
        received(data, tmp_path / "b")
    assert_nothing_is_left(tmp_path / "b")
    assert not (tmp_path / "escape").exists()


def test_an_occupied_target_is_refused_and_left_unchanged(original: Path, tmp_path: Path) -> None:
    (tmp_path / "full").mkdir()
    (tmp_path / "full" / "mine").write_text("mine")
    (tmp_path / "file").write_text("mine")
    (tmp_path / "other.partial").mkdir()
    for name, phrase in (
        ("full", "is not empty"),
        ("file", "is not a directory"),
        ("other", "is in progress or was interrupted"),
    ):
        with pytest.raises(Unavailable, match=phrase):
            received(tar_of(original), tmp_path / name)
    assert content_of(tmp_path / "full") == {"mine": b"mine"}
    assert (tmp_path / "file").read_text() == "mine"


# Verifying.


def flip(path: Path, at: int = -20) -> None:
    data = bytearray(path.read_bytes())
    data[at] ^= 0xFF
    path.write_bytes(data)


def largest_table(directory: Path) -> Path:
    return max(tables_of(directory), key=lambda path: path.stat().st_size)


def damaged_before(original: Path, directory: Path) -> Path:
    """Return a backup from a node whose disk had corrupted a table, so that all checksums in the manifest match."""
    shutil.copytree(original, directory)
    flip(largest_table(directory), 3_000)  # the first block is read when the database is opened
    checkpoint.seal(directory, checkpoint.load(directory))
    return directory


def checked(directory: Path) -> inspection.DatabaseSummary:
    manifest = verify.load(directory)
    verify.check_files(directory, manifest, ignore)
    return verify.check_state(directory, manifest, ignore)


def test_verifying_reads_everything_and_changes_nothing(source: Path) -> None:
    """Planted bug: the backup is opened in place, and the RocksDB binding writes its configuration file into it."""
    before = {path.name: (path.read_bytes(), path.stat().st_mtime_ns) for path in source.iterdir()}
    source.chmod(0o500)
    try:
        found = checked(source)
    finally:
        source.chmod(0o700)
    assert (found.position, found.keys) == (POSITION, KEYS)
    assert {path.name: (path.read_bytes(), path.stat().st_mtime_ns) for path in source.iterdir()} == before


def flip_first(path: Path) -> None:
    flip(path, 0)


def cut_last(path: Path) -> None:
    path.write_bytes(path.read_bytes()[:-1])


def damage_every_file(directory: Path) -> Iterator[tuple[str, Callable[[Path], None]]]:
    for path in sorted(directory.iterdir()):
        if path.name != MANIFEST_NAME and path.stat().st_size:
            yield path.name, flip_first
            yield path.name, cut_last
            yield path.name, Path.unlink
    yield "stranger", Path.touch


@pytest.mark.long
def test_every_damaged_file_is_named_by_verify_and_by_restore(original: Path, tmp_path: Path, config: Config) -> None:
    """Promise: a damaged backup is never restored, and the attempt leaves no files behind."""
    for number, (name, damage) in enumerate(damage_every_file(original)):
        copy = tmp_path / str(number)
        shutil.copytree(original, copy)
        damage(copy / name)
        with pytest.raises(CorruptData, match=name):
            checked(copy)
        with pytest.raises(CorruptData, match=name):
            restore.restore(config, copy, verify.load(copy), 10, ignore)
        assert_no_node_has_data(config)


@pytest.mark.parametrize("field", ["index", "revision", "clock_ms"])
def test_a_manifest_with_the_wrong_position_is_refused(source: Path, config: Config, field: str) -> None:
    manifest = checkpoint.load(source)
    checkpoint.write(source, dataclasses.replace(manifest, **{field: getattr(manifest, field) + 1}))
    with pytest.raises(CorruptData, match="manifest"):
        checked(source)
    with pytest.raises(CorruptData, match="manifest"):
        restore.restore(config, source, verify.load(source), 10, ignore)
    assert_no_node_has_data(config)


@pytest.mark.parametrize("text", ["", "{}", "null", "[1]", "[" * 99_000, '{"format": 1, "files": 3}'])
def test_a_malformed_manifest_is_refused(source: Path, text: str) -> None:
    (source / MANIFEST_NAME).write_text(text)
    with pytest.raises(CorruptData):
        verify.load(source)


def test_a_path_that_is_not_a_backup_is_refused(tmp_path: Path) -> None:
    with pytest.raises(Unavailable, match="there is no backup"):
        verify.load(tmp_path / "nowhere")
    with pytest.raises(CorruptData, match=MANIFEST_NAME):
        verify.load(tmp_path)


# Restoring.


@pytest.fixture
def config(monkeypatch: pytest.MonkeyPatch) -> Iterator[Config]:
    """The configuration of three nodes on free ports. The data directory does not exist yet."""
    directory = Path(tempfile.mkdtemp(prefix="vdb"))
    monkeypatch.setattr(tempfile, "tempdir", str(directory))
    ports = free_ports(10)
    text = 'data_dir = "data"\n' + "".join(NODE.format(id=i, ports=ports[3 * i : 3 * i + 3]) for i in range(3))
    (directory / "c.toml").write_text(f"{text}\n[monitor]\nport = {ports[9]}\n")
    yield configuration.load(directory / "c.toml", environment={})
    shutil.rmtree(directory)


def assert_no_node_has_data(config: Config) -> None:
    assert not restoring_dir(config.data_path).exists()
    for address in config.nodes:
        assert not config.node(address.id).data_dir.exists()


@pytest.mark.parametrize("nodes", [1, 3])
def test_every_node_gets_the_same_state_and_a_log_that_begins_there(original: Path, config: Config, nodes: int) -> None:
    """Promise: the nodes form a new cluster, and each has a database and a log that looks truncated at the backup."""
    config = dataclasses.replace(config, nodes=config.nodes[:nodes])
    results: list[int] = []
    manifest = verify.load(original)
    restored = restore.restore(config, original, manifest, 1_000, results.append)
    assert restored.revision == POSITION.revision + 1_000
    assert sum(results) == manifest.total_bytes
    voters = tuple(range(nodes))
    states, incarnations, cluster_ids = set(), set(), set()
    for address in config.nodes:
        node = config.node(address.id)
        log = WriteAheadLog(node.log_dir, config.cluster.name, node.id, Membership((99,)))
        assert (log.base_index, log.base_term, log.last_index, log.last_term) == (40, 1, 40, 1)
        assert log.hard_state == (1, -1, 40)
        [(index, membership)] = log.memberships
        roster = parse(membership.context)
        assert (index, membership.voters, membership.is_joint, membership.learners) == (40, voters, False, ())
        assert (tuple(roster.members), roster.next_id) == (voters, nodes)
        assert roster.cluster_id not in ("", manifest.cluster_id)
        cluster_ids.add(roster.cluster_id)
        incarnations.add(log.log_id)
        log.close()
        found = inspection.inspect(node.database_dir, ignore)
        assert found.position == POSITION._replace(revision=POSITION.revision + 1_000)
        assert found.keys == KEYS
        with inspection.open_read_only(node.database_dir) as engine:
            assert engine.history.extent == (found.position.revision + 1, 0, 0), "a watch could resume across the jump"
        states.add(found.digest)
        assert not node.joins
        assert mode_of(node.data_dir) == mode_of(node.database_dir) == 0o700, "everybody can read all data"
    assert len(states) == len(cluster_ids) == 1
    assert len(incarnations) == nodes, "two nodes would be taken for one disk"
    preflight.check(config)


def test_a_restored_cluster_uses_the_formats_that_its_data_needs(
    source: Path, config: Config, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Planted bug: an older release is admitted to the new cluster, and reads data that it does not understand."""
    monkeypatch.setattr(versions, "NEWEST", NEWER)
    engine = Engine(source, StorageSettings())
    engine.write({}, POSITION, {FORMAT_KEY: formats(NEWER)})
    engine.flush()
    engine.close()
    (source / MANIFEST_NAME).unlink()
    index, revision, clock_ms = POSITION
    checkpoint.seal(source, Manifest(cluster="local", node=0, index=index, revision=revision, clock_ms=clock_ms))
    restore.restore(config, source, verify.load(source), 10, ignore)
    log = WriteAheadLog(config.node(0).log_dir, config.cluster.name, 0, Membership((99,)))
    assert parse(log.memberships[0][1].context).versions == NEWER
    log.close()


def test_restore_leaves_compaction_to_the_node(tmp_path: Path, config: Config) -> None:
    """The restore has checked only that there is space for the copies. The node checks before each compaction."""
    engine = Engine(tmp_path / "db", StorageSettings(), auto_compaction=False)
    for number in range(LEVEL0_FILES_STOP):
        engine.write({b"key": (b"%d" % number, 1)}, POSITION)
        engine.flush()
    engine.checkpoint(tmp_path / "backup")
    engine.close()
    index, revision, clock_ms = POSITION
    manifest = Manifest(cluster="local", node=0, index=index, revision=revision, clock_ms=clock_ms)
    checkpoint.seal(tmp_path / "backup", manifest)
    done = command(config, "restore", str(tmp_path / "backup"), "--node", "node0")
    assert done.exit_code == 0, done.output
    assert len(tables_of(config.node(0).database_dir)) > LEVEL0_FILES_STOP


def test_a_restored_cluster_has_none_of_the_tokens(source: Path, config: Config) -> None:
    """Promise: a token revoked after the backup does not become valid again. Planted bug: tokens are restored."""
    engine = Engine(source, StorageSettings())
    engine.write({limits.TOKENS_KEY: (b'{"tokens": []}', 39)}, POSITION)
    engine.flush()
    engine.close()
    (source / MANIFEST_NAME).unlink()
    index, revision, clock_ms = POSITION
    checkpoint.seal(source, Manifest(cluster="local", node=0, index=index, revision=revision, clock_ms=clock_ms))
    restore.restore(config, source, verify.load(source), 10, ignore)
    restored = Engine(config.node(0).database_dir, StorageSettings())
    found = restored.read([limits.TOKENS_KEY, b"key/1"])
    restored.close()
    assert [one is None for one in found] == [True, False]


@pytest.mark.usefixtures("_quiet_logs")
def test_history_after_the_backup_is_reported_as_unknown(config: Config, tmp_path: Path) -> None:
    """Promise: a restored cluster reports the history after the backup as unknown, even if a retention rule keeps all
    changes.

    Planted bug: it returns the backup's state for revisions and times at which clients saw a different state.
    """
    node = Node(tmp_path)
    node.rule(PrefixRule(b"risk/"))
    node.run_until_idle()
    switch_times(HistoryHarness(node.engine), 5_000_000, 0)
    node.write({b"risk/A": b"1"})
    node.clock_ms += 60_000
    last = node.write({b"risk/A": b"2"})
    node.engine.checkpoint(tmp_path / "source")
    index, _, clock_ms = node.engine.position()
    node.close()
    manifest = Manifest(cluster="local", node=0, index=index, revision=last, clock_ms=clock_ms)
    manifest = checkpoint.seal(tmp_path / "source", manifest)
    restored = restore.restore(config, tmp_path / "source", manifest, 1_000, ignore)
    engine = Engine(config.node(0).database_dir, config.storage)
    desk = HistoryHarness(engine)
    assert [desk.value(b"risk/A", revision) for revision in (last, restored.revision)] == [[b"2", last]] * 2
    for revision in (last + 1, restored.revision - 1):
        assert desk.request(ipc.VALUE, b"risk/A", b"risk/A\x00", revision).oldest == restored.revision + 1
        assert desk.request(ipc.DIFFERENCES, b"risk/", b"risk0", last - 1, revision).rows == []
    time_ms = 5_000_000 + clock_ms
    results = [
        desk.request(ipc.REVISION_AT_TIME, b"risk/A", b"risk/A\x00", at) for at in (time_ms - 1, time_ms + 1, wall_ms())
    ]
    assert [[row[0] for row in one.rows] for one in results] == [[last - 1], [], [restored.revision]]
    assert results[1].next[0] == restored.revision
    engine.close()


def test_a_node_logs_once_who_restored_its_data(
    original: Path, config: Config, monkeypatch: pytest.MonkeyPatch
) -> None:
    logs.configure(LoggingSettings(level="info"))
    monkeypatch.setenv("SUDO_USER", "ada")
    restore.restore(config, original, verify.load(original), 10, ignore)
    with capture_logs() as events:
        for _ in range(2):
            restore_note.log_and_remove(config.node(0).data_dir)
    [event] = events
    assert (event["event"], event["component"], event["identity"]) == ("data restored", "audit", "ada")
    assert event["revision"] == POSITION.revision


def test_the_cluster_id_follows_from_what_is_restored_and_how(original: Path, config: Config) -> None:
    """Promise: machines that restore the same backup with the same nodes and revision bump get the same cluster id. Any
    difference gives another id.
    """
    manifest = verify.load(original)
    fewer = dataclasses.replace(config, nodes=config.nodes[:2])
    later = dataclasses.replace(manifest, created="2026-01-02T03:04:06Z")
    ids = [
        restore.new_cluster_id(*given)
        for given in ((config, manifest, 10), (config, manifest, 11), (fewer, manifest, 10), (config, later, 10))
    ]
    assert len(set(ids)) == 4
    assert restore.new_cluster_id(config, verify.load(original), 10) == ids[0]


@pytest.mark.long
@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files away")
def test_files_restored_by_root_belong_to_the_data_owner(original: Path, config: Config) -> None:
    """Promise: the service user can start a node on the data. Planted bug: root owns all of it, with mode 0700."""
    config.data_path.mkdir()
    os.chown(config.data_path, 4711, 4712)
    restore.restore(config, original, verify.load(original), 10, ignore)
    found = [path.lstat() for path in [config.data_path, *config.data_path.rglob("*")]]
    assert len(found) > 10
    assert {(one.st_uid, one.st_gid) for one in found} == {(4711, 4712)}


def test_existing_data_is_refused_and_left_unchanged(original: Path, config: Config) -> None:
    mine = config.node(2).data_dir / "mine"
    mine.parent.mkdir(parents=True)
    mine.write_text("mine")
    with pytest.raises(Unavailable, match=r"data already exists in .*node2"):
        restore.restore(config, original, verify.load(original), 10, ignore)
    assert mine.read_text() == "mine"
    assert not config.node(0).data_dir.exists()


def test_a_running_cluster_is_refused(original: Path, config: Config) -> None:
    lock = DataLock.acquire(record.lock_path(config))
    try:
        with pytest.raises(AlreadyOwned):
            restore.restore(config, original, verify.load(original), 10, ignore)
    finally:
        lock.release()


def test_insufficient_space_is_detected_before_anything_is_created(original: Path, config: Config) -> None:
    huge = dataclasses.replace(verify.load(original), files=(checkpoint.ManifestFile("000001.sst", 1 << 60, "0" * 64),))
    with pytest.raises(IoFailed, match="not enough disk space"):
        restore.restore(config, original, huge, 10, ignore)
    assert not config.data_path.exists()


@pytest.mark.long
@pytest.mark.parametrize("point", ["restore.begun", "restore.made", "restore.placed"])
def test_an_interrupted_restore_is_refused_wherever_it_is_found(original: Path, config: Config, point: str) -> None:
    """Promise: no node starts on a partly restored cluster. Otherwise, the empty nodes could elect a leader that lacks
    the data.

    Planted bug: the node directories are built one after another in their final locations.
    """
    token = config.data_path.parent / "token"
    token.write_text("")
    command = [sys.executable, "-m", "vaultdb.cli", "restore", str(original)]
    killed = subprocess.run(
        [*command, "--config", str(config.data_path.parent / "c.toml")],
        cwd=PROJECT,
        env={**os.environ, failpoints.ENVIRONMENT: f"{point}:{token}"},
        capture_output=True,
    )
    assert killed.returncode == -signal.SIGKILL, killed.stderr
    for refused in (
        lambda: preflight.check(config),
        lambda: restore.restore(config, original, verify.load(original), 10, ignore),
    ):
        with pytest.raises(WrongIdentity, match="was interrupted; delete"):
            refused()
    for address in config.nodes:
        shutil.rmtree(config.node(address.id).data_dir, ignore_errors=True)
    shutil.rmtree(restoring_dir(config.data_path))
    restore.restore(config, original, verify.load(original), 10, ignore)
    preflight.check(config)


def test_a_single_node_does_not_start_on_a_partial_restore(config: Config) -> None:
    """This also holds for the `node` command, which otherwise checks only the node's own directory."""
    restoring_dir(config.data_path).mkdir(parents=True)

    def never(_node: NodeConfig, _supervision: SupervisorLink) -> int:
        raise AssertionError("it was started")

    setting = Setting(config.data_path.parent / "c.toml", lambda: EntryPoints(dict.fromkeys(START_ORDER, never), None))  # type: ignore[arg-type]
    done = CliRunner().invoke(cli, ["node", "--id", "0"], obj=setting)
    assert done.exit_code == ExitCode.CONFIG
    assert "was interrupted; delete" in done.output


def test_data_received_from_a_peer_is_private_too(tmp_path: Path) -> None:
    received_states = ReceivedSnapshots(tmp_path / "received")
    partial = received_states.begin(
        "1f-1", Manifest(cluster="c", node=0, index=1, revision=1, clock_ms=1), last_index=9
    )
    assert mode_of(tmp_path / "received") == mode_of(partial) == 0o700, "everybody can read all data"


# Progress reports.


def test_progress_is_printed_as_occasional_lines_without_a_terminal() -> None:
    output = io.StringIO()
    with progress.display("copy", 1_000_000, console=Console(file=output)) as advance:
        for _ in range(1_000):
            advance(1_000)
    lines = output.getvalue().splitlines()
    assert lines == [f"copy: {percent} % of 976.6 KiB" for percent in range(10, 101, 10)]


def test_progress_is_a_bar_on_a_terminal() -> None:
    output = io.StringIO()
    with progress.display("copy", 5, "keys", Console(file=output, force_terminal=True)) as advance:
        advance(5)
    assert "5/5" in output.getvalue()


@pytest.mark.parametrize("total", [0, 1])
def test_progress_with_a_tiny_total(total: int) -> None:
    output = io.StringIO()
    with progress.display("copy", total, console=Console(file=output)) as advance:
        advance(total)
        advance(5)
    assert output.getvalue() == f"copy: 100 % of {total} B\n"


# The commands.


def command(config: Config, *arguments: str) -> Result:
    def no_parts() -> EntryPoints:
        raise AssertionError("nothing is to be started")

    runner = CliRunner()
    return runner.invoke(cli, list(arguments), obj=Setting(config.data_path.parent / "c.toml", no_parts))


def test_verify_prints_the_state_and_its_exit_status(source: Path, config: Config) -> None:
    good = command(config, "backup", "verify", str(source))
    assert good.exit_code == 0, good.output
    assert "is intact: 500 keys, revision 39, index 40, as of 2026-01-02T03:04:05Z; state hash" in good.output
    flip(tables_of(source)[0])
    bad = command(config, "backup", "verify", str(source))
    assert bad.exit_code == 1
    assert f"{tables_of(source)[0].name} is damaged" in bad.output


def test_a_verified_backup_is_recorded_for_the_nodes(source: Path, config: Config) -> None:
    """Planted bugs: a damaged backup is recorded as verified; record files are written in directories that no node
    monitors.
    """
    kept = ("--set", f"backup.target_dir={source.parent}")
    assert command(config, "backup", "verify", str(source)).exit_code == 0
    assert verified_backups.newest(source.parent) == (0, None)
    flip(tables_of(source)[0])
    assert command(config, "backup", "verify", str(source), *kept).exit_code == 1
    assert verified_backups.newest(source.parent) == (0, None)
    flip(tables_of(source)[0])
    assert command(config, "backup", "verify", str(source), *kept).exit_code == 0
    assert verified_backups.newest(source.parent) == (1_767_323_045_000, None)


@pytest.mark.parametrize("form", ["downloaded", "gztar", "xztar"])
def test_a_tar_file_is_verified_and_restored(original: Path, config: Config, tmp_path: Path, form: str) -> None:
    path = tmp_path / "backup.tar"
    if form == "downloaded":
        path.write_bytes(tar_of(original))
    else:
        path = Path(shutil.make_archive(str(tmp_path / "packed"), form, original.parent, original.name))
    assert f"{path} is intact: 500 keys" in command(config, "backup", "verify", str(path)).output
    assert "The next revision is 1000000040" in command(config, "restore", str(path)).output
    assert not [*config.data_path.parent.rglob("vaultdb-backup-*")]


def test_a_damaged_tar_file_is_refused_by_its_name(source: Path, config: Config, tmp_path: Path) -> None:
    path, intact = tmp_path / "backup.tar", tar_of(source)
    flip(tables_of(source)[0])
    flipped = Path(shutil.make_archive(str(tmp_path / "flipped"), "tar", source)).read_bytes()
    for content in (b"", b'{"error": "no leader"}', intact[: len(intact) // 2], flipped):
        path.write_bytes(content)
        for arguments in (("backup", "verify"), ("restore",)):
            done = command(config, *arguments, str(path))
            assert (done.exit_code, "vaultdb-backup-" in done.output, "Error" in done.output) == (1, False, True)
            assert content == flipped or str(path) in done.output
        assert_no_node_has_data(config)


def test_a_tar_file_cannot_write_outside_its_temporary_directory(tmp_path: Path) -> None:
    with tarfile.open(path := tmp_path / "backup.tar", "w") as tar:
        tar.addfile(tarfile.TarInfo("../above"))
        tar.addfile(tarfile.TarInfo(str(tmp_path / "absolute")))
    with verify.as_directory(path, tmp_path) as directory:
        assert sorted(os.listdir(directory)) == ["above", "absolute"]
    assert os.listdir(tmp_path) == [path.name]


def test_the_progress_reports_only_keys_that_were_read(source: Path, monkeypatch, capsys) -> None:
    monkeypatch.setattr(progress, "FIRST_REPORT", KEYS)
    verify.read_all(source, verify.load(source))
    assert capsys.readouterr().err == f"keys: {KEYS} keys so far\n"


def test_restore_prints_the_next_steps(original: Path, config: Config) -> None:
    done = command(config, "restore", str(original))
    assert done.exit_code == 0, done.output
    assert "The next revision is 1000000040. You can start the new cluster now" in done.output
    again = command(config, "restore", str(original))
    assert again.exit_code == 1
    assert "data already exists" in again.output


def test_restore_refuses_data_that_was_damaged_before_the_backup(
    original: Path, config: Config, tmp_path: Path
) -> None:
    """Regression: only file checksums were compared, and all restored nodes exited when they read the damaged block."""
    source = damaged_before(original, tmp_path / "source")
    refused = command(config, "restore", str(source))
    assert refused.exit_code == 1
    assert largest_table(source).name in refused.output
    assert_no_node_has_data(config)


class Answer(io.BytesIO):
    """A fake HTTP response whose body is a backup."""

    @property
    def length(self) -> int:
        return len(self.getvalue())


def test_a_backup_of_already_damaged_data_is_not_kept(
    original: Path, config: Config, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Regression: the backup was reported as complete, and the damage was found only when it was restored."""
    source = damaged_before(original, tmp_path / "source")
    monkeypatch.setattr(ClusterAdmin, "backup", lambda _: Answer(tar_of(source)))
    failed = command(config, "backup", "create", str(tmp_path / "b"))
    assert failed.exit_code == 1
    assert largest_table(source).name in failed.output
    assert "rebuild node0" in failed.output
    assert_nothing_is_left(tmp_path / "b")
    monkeypatch.setattr(ClusterAdmin, "backup", lambda _: Answer(tar_of(original)))
    done = command(config, "backup", "create", str(tmp_path / "b"))
    assert done.exit_code == 0, done.output
    assert "500 keys" in done.output


def test_a_backup_damaged_locally_is_not_blamed_on_its_node(
    original: Path, config: Config, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Regression: a read error on the backup's disk led to the advice to rebuild a healthy node."""
    receive = backup.receive

    def onto_a_bad_disk(stream: Any, size_bytes: int, directory: Path, advance: Any) -> Manifest:
        manifest = receive(stream, size_bytes, directory, advance)
        flip(largest_table(directory), 2_000)
        return manifest

    monkeypatch.setattr(backup, "receive", onto_a_bad_disk)
    monkeypatch.setattr(ClusterAdmin, "backup", lambda _: Answer(tar_of(original)))
    failed = command(config, "backup", "create", str(tmp_path / "b"))
    assert failed.exit_code == 1
    assert "its checksum does not match" in failed.output
    assert "Rebuild" not in failed.output
    assert_nothing_is_left(tmp_path / "b")


def test_verify_reads_the_history_too(tmp_path: Path) -> None:
    """Regression: damage in the history passed verification, and the restored nodes exited when they checked their
    data.
    """
    engine = Engine(tmp_path / "db", StorageSettings())
    engine.write({b"k": (b"v", 1)}, AppliedPosition(1, 1, 1))
    engine.flush()
    tables = set(tables_of(tmp_path / "db"))
    for revision in (2, 3):  # the first row is in the block that is read when the database is opened
        value = random.Random(revision).randbytes(10_000)
        engine.write({}, AppliedPosition(revision, revision, 1), events=[(revision, 1, [b"k", value])])
    engine.flush()
    engine.close()
    [history] = set(tables_of(tmp_path / "db")) - tables
    inspection.inspect(tmp_path / "db", ignore)
    flip(history, 15_000)
    with pytest.raises(CorruptData, match=history.name):
        inspection.inspect(tmp_path / "db", ignore)


def test_each_machine_restores_its_own_node(original: Path, config: Config) -> None:
    """Promise: restoring nodes separately gives the same result as restoring them together, except for their log
    ids.
    """
    one = command(config, "restore", str(original), "--node", "node1", "--node", "1")
    assert one.exit_code == 0, one.output
    assert [path.name for path in config.data_path.iterdir() if path.is_dir()] == ["node1"]
    again = command(config, "restore", str(original), "--node", "node1")
    assert "data already exists" in again.output
    rest = command(config, "restore", str(original), "--node", "node0", "--node", "node2")
    assert rest.exit_code == 0, rest.output
    contexts = set()
    for address in config.nodes:
        node = config.node(address.id)
        log = WriteAheadLog(node.log_dir, config.cluster.name, node.id, Membership((99,)))
        contexts.add(log.memberships)
        log.close()
    assert len(contexts) == 1


@pytest.mark.parametrize(
    ("arguments", "status", "phrase"),
    [
        (("backup",), 2, "Usage"),
        (("backup", "create"), 2, "Missing argument 'DIR'"),
        (("backup", "verify"), 2, "Missing argument 'DIR'"),
        (("backup", "verify", "/nowhere"), 1, "there is no backup at /nowhere"),
        (("backup", "/nowhere/b", "--node", "node9"), 1, "there is no node 'node9'"),
        (("backup", "/nowhere/b"), 1, "no node could start a backup"),
        (("backup", "/dev/null"), 1, "is not a directory"),
        (("backup", "/etc"), 1, "is not empty"),
        (("backup", "/tmp/" + "x" * 300), 1, f"/tmp/{'x' * 300}: File name too long"),
        (("backup", "verify", "x" * 300), 1, f"{'x' * 300}: File name too long"),
        (("restore", "x" * 300), 1, f"{'x' * 300}: File name too long"),
        (("restore",), 2, "Missing argument 'DIR|ARCHIVE'"),
        (("restore", "/nowhere"), 1, "there is no backup at /nowhere"),
        (("restore", "/etc"), 1, "has no manifest.json"),
        (("restore", "/etc", "--bump-revisions", "0"), 2, "0 is not in the range"),
        (("restore", "/etc", "--bump-revisions", "many"), 2, "not a valid integer"),
        (("restore", "/etc", "--node", "node9"), 1, "there is no node 'node9'"),
        (("rebuild",), 2, "Missing argument 'NODE'"),
        (("rebuild", "node9"), 1, "no node is responding"),
        (("rebuild", "../../etc"), 1, "no node is responding"),
    ],
)
def test_invalid_commands_report_a_one_line_error(
    config: Config, arguments: tuple[str, ...], status: int, phrase: str
) -> None:
    done = command(config, *arguments)
    assert (done.exit_code, phrase in done.output) == (status, True), done.output
    assert not isinstance(done.exception, VaultError)
    assert "Traceback" not in done.output


def test_any_os_error_is_reported_in_one_line(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as ended, report_errors():
        raise PermissionError(13, "Permission denied", "/root/b")
    assert ended.value.code == 1
    assert capsys.readouterr().err == "Error: /root/b: Permission denied\n"


def test_a_complete_backup_succeeds_even_if_inspecting_it_fails(
    original: Path, config: Config, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Promise: the exit status depends only on the backup. A full /tmp that prevents inspecting it is not a failure."""

    def no_room(_directory: Path) -> int:
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(ClusterAdmin, "backup", lambda _self: Answer(tar_of(original)))
    monkeypatch.setattr(inspection, "open_read_only", no_room)
    done = command(config, "backup", str(tmp_path / "b"))
    assert done.exit_code == 0, done.output
    assert "revision 39, index 40, as of 2026-01-02T03:04:05Z" in done.output
    assert "keys not verified" in done.output
    assert f"backup verify {tmp_path / 'b'}`" in done.output


# The choice of the node that makes the backup.


@pytest.mark.parametrize(
    ("leader", "caught_up", "order"),
    [
        (0, (True, True, True), [1, 2, 0]),
        (2, (True, True, True), [0, 1, 2]),
        (0, (True, False, True), [2, 0, 1]),
        (0, (True, False, False), [0, 1, 2]),
        (None, (True, True, True), [0, 1, 2]),
    ],
)
def test_a_follower_that_has_caught_up_is_asked_first(
    monkeypatch: pytest.MonkeyPatch, leader: int | None, caught_up: tuple[bool, ...], order: list[int]
) -> None:
    """Promise: the leader makes a backup only if no caught-up follower can, because every write depends on the
    leader.
    """
    rows = [row(i, f"node{i}", 100 + i) | {"caught_up": is_there} for i, is_there in enumerate(caught_up)]
    probed: list[int] = []

    def answer(_self: ClusterAdmin, _host: str, port: int, _method: str, path: str, _body: object) -> dict[str, Any]:
        if path == "/health/ready":
            probed.append(port - 100)
            raise Unavailable("not now")
        if leader is None:
            raise Unavailable("no leader")
        return {"leader": leader, "members": rows}

    monkeypatch.setattr(ClusterAdmin, "_request", answer)
    with pytest.raises(Unavailable, match="no node could start a backup"):
        ClusterAdmin([("127.0.0.1", 100 + i) for i in range(3)], timeout_s=1).backup()
    assert probed == order


def test_a_refused_token_is_reported_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """Planted bug: the same error is repeated for each node, after "no node makes a backup now"."""

    def refuse(*_: object) -> dict[str, Any]:
        raise Forbidden("no right")

    monkeypatch.setattr(ClusterAdmin, "_followers_first", lambda _: [("127.0.0.1", 100 + i) for i in range(3)])
    monkeypatch.setattr(ClusterAdmin, "_request", refuse)
    with pytest.raises(Forbidden, match=r"^no right$"):
        ClusterAdmin([("127.0.0.1", 100)], timeout_s=1).backup()


def test_a_local_backup_says_so_if_the_node_does_not_report_its_log(
    config: Config, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("vaultdb.cluster.view.fetch", lambda *_: parse_status({"consensus": None}))
    monkeypatch.setattr("vaultdb.cli.admin.backup._receive", lambda *_: 40)
    done = command(config, "backup", "--local", "--node", "node1", str(tmp_path / "backup"))
    assert "may contain later writes. To include them, stop node1" in done.output
