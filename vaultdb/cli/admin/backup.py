"""The commands `backup` and `rebuild`."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from http.client import HTTPResponse
from pathlib import Path
from typing import NamedTuple

import click

from vaultdb.cli.admin_client import admin_of
from vaultdb.cli.console import DefaultCommandGroup, advise, exit_on_termination, warn
from vaultdb.cli.options import ClusterOptions, cluster_options, find_node
from vaultdb.cli.paths import ARCHIVE, PATH
from vaultdb.client.admin import ClusterAdmin
from vaultdb.cluster import view
from vaultdb.config import Config, NodeConfig
from vaultdb.errors import ConfigInvalid, CorruptData
from vaultdb.files.records import pluralize
from vaultdb.maintenance import backup, progress, rebuild, stopped_node, verify
from vaultdb.maintenance.archive import reader, replay, verification
from vaultdb.maintenance.archive.store import Store, is_url, local_path, open_store
from vaultdb.maintenance.archive.writer import TimelineWriter
from vaultdb.runtime import clock
from vaultdb.runtime.checkpoint import Manifest
from vaultdb.supervisor.ownership import lock_holder

_ELSEWHERE = "Later writes may exist on other nodes."


class _Target(NamedTuple):
    """The destination of a backup. For an object store, `directory` is a temporary directory from which the backup is
    uploaded.
    """

    directory: Path
    store: Store | None

    def read_back(self, manifest: Manifest, configuration: Config) -> str:
        location = "" if self.store is None else self.store.location
        return verify.verify_and_describe(self.directory, manifest, configuration.backup.target_dir, location)

    def finish(self, manifest: Manifest, keys: str, started_ns: int) -> None:
        """Upload the verified backup if it is for an object store, and report it."""
        name = str(self.directory)
        if self.store is not None:
            timeline = TimelineWriter.begin(self.store)
            with progress.display("upload", manifest.total_bytes) as advance:
                timeline.add_base(self.directory, advance)
            name = f"{self.store.location}, timeline {timeline.name}"
        advise(backup.summary(name, manifest, keys, started_ns))


@contextlib.contextmanager
def _target_at(location: str) -> Iterator[_Target]:
    """Yield the destination for a backup to `location`, which is a directory or the URL of an object store. Raises
    VaultError if the location cannot be used, before anything is downloaded.
    """
    if not is_url(location):
        backup.check_target(Path(location))
        yield _Target(Path(location), None)
        return
    store = open_store(location)
    reader.timelines(store)
    with replay.temporary_directory(None) as scratch:
        yield _Target(scratch / "backup", store)


@click.group("backup", cls=DefaultCommandGroup, default="create")
def backups() -> None:
    """Back up the running cluster, or check a backup. `backup DIR` is short for `backup create DIR`."""


@backups.command("create")
@cluster_options
@click.argument("directory", metavar="DIR", type=ARCHIVE)
@click.option("--node", "name", metavar="NODE", help="Node to back up; default: the first one available.")
@click.option(
    "--local",
    "is_local",
    is_flag=True,
    help="Back up a single node, even without a quorum; default: the one on this machine with the most data.",
)
@click.option(
    "--from",
    "source",
    metavar="DATA",
    type=PATH,
    help="With --local: data directory of a stopped node.",
)
@exit_on_termination()
def create_backup(
    options: ClusterOptions, directory: str, name: str | None, is_local: bool, source: Path | None
) -> None:
    """Back up the running cluster to DIR, which must be new or empty.

    DIR may also be a URL such as s3://bucket/path. Each backup there becomes a timeline of an archive.

    If you own the directory, its mode is set to 0700. A `lost+found` entry in it is ignored. The exit status is 1 after
    a failure, and 128 plus the signal number after Ctrl-C, SIGTERM or SIGHUP.
    """
    if source is not None and (name is not None or not is_local):
        raise click.UsageError("--from requires --local, and cannot be combined with --node.")
    with _target_at(directory) as target:
        if is_local:
            _back_up_one_node(options.local_cluster().config, target, name, source)
            return
        configuration, admin = options.connect()
        if name is not None:
            admin = _admin_of_one(configuration, find_node(configuration, name))
        _receive(configuration, target, admin.backup)


def _back_up_one_node(configuration: Config, target: _Target, name: str | None, source: Path | None) -> None:
    """Back up one node without a quorum: over HTTP if it is running, and otherwise from its data directory."""
    if source is None:
        node = stopped_node.most_up_to_date(configuration, warn) if name is None else find_node(configuration, name)
        if lock_holder(node.lock_path) is not None or not node.log_dir.is_dir():
            _back_up_running_node(configuration, target, node)
            return
        source = node.data_dir
    directory = target.directory
    started_ns, existed = clock.monotonic_ns(), directory.exists()
    captured = backup.copy(source, directory, configuration.storage)
    try:
        keys = target.read_back(captured.manifest, configuration)
    except CorruptData as error:
        backup.discard(directory, captured.manifest, keep_directory=existed)
        raise CorruptData(
            f"the data in {source} failed verification, so the backup was deleted. Cause: {error}"
        ) from error
    target.finish(captured.manifest, keys, started_ns)
    click.echo(
        f"The backup contains all data of {source}, up to term {captured.term}, index {captured.manifest.index}."
        f" {stopped_node.unconfirmed_text(captured.unconfirmed)} {_ELSEWHERE}"
    )


def _back_up_running_node(configuration: Config, target: _Target, node: NodeConfig) -> None:
    status = view.fetch(node, view.PARALLEL_TIMEOUT_S)
    applied = _receive(configuration, target, _admin_of_one(configuration, node).backup_here)
    advice = f"stop {node.name} and run the command again."
    if (index := status.last_index) is None:
        log = f"The node did not report the end of its log, which may contain later writes. To include them, {advice}"
    else:
        log = f"Its log ended at term {'unknown' if status.last_term is None else status.last_term}, index {index}."
        log += f" To include the remaining entries, {advice}" if index > applied else ""
    click.echo(
        f"The backup contains the writes that {node.name} had applied, up to index {applied}. {log} {_ELSEWHERE}"
    )


def _admin_of_one(configuration: Config, node: NodeConfig) -> ClusterAdmin:
    return admin_of(configuration, [(node.me.host, node.me.http_port)])


def _receive(configuration: Config, target: _Target, begin: Callable[[], HTTPResponse]) -> int:
    """Download a backup to `target`, verify it, and return its log index. A damaged backup is deleted."""
    directory = target.directory
    started_ns, existed = clock.monotonic_ns(), directory.exists()
    with contextlib.closing(begin()) as stream:
        size_bytes = stream.length or 0
        with progress.display("backup", size_bytes) as advance:
            manifest = backup.receive(stream, size_bytes, directory, advance)
    try:
        keys = target.read_back(manifest, configuration)
    except CorruptData as error:
        try:  # A checksum error here means that the local disk is at fault, and not the node's.
            verify.check_files(directory, manifest, lambda _bytes: None)
        finally:
            backup.discard(directory, manifest, keep_directory=existed)
        source_name = next((node.name for node in configuration.nodes if node.id == manifest.node), str(manifest.node))
        raise CorruptData(
            f"{source_name} has damaged data, so the backup was deleted. Use --node to back up another node, then"
            f" run `vaultdb rebuild {source_name}` on {source_name}'s machine. Cause: {error}"
        ) from error
    target.finish(manifest, keys, started_ns)
    return manifest.index


@backups.command("verify")
@cluster_options
@click.argument("directory", metavar="DIR", type=ARCHIVE)
@exit_on_termination()
def verify_backup(options: ClusterOptions, directory: str) -> None:
    """Verify the checksum of every file, and read every key. DIR is not changed.

    DIR may also be a tar file, which is unpacked in TMPDIR, or an archive. The latest state of each of an archive's
    timelines is restored and read, and a gap in its log is an error.
    """
    if reader.is_archive(directory):
        _verify_archive(directory)
        return
    path = local_path(directory) or Path(directory)
    with verify.as_directory(path) as files:
        manifest = verify.load(files)
        with progress.display("checksums", manifest.total_bytes) as advance:
            verify.check_files(files, manifest, advance)
        found = verify.read_all(files, manifest)
    verify.check_history(str(path), found)
    with contextlib.suppress(ConfigInvalid):  # verifying a backup does not require a configuration
        verify.mark_verified(path, manifest, options.load()[0].backup.target_dir)
    _report_intact(str(path), manifest, found)


def _verify_archive(location: str) -> None:
    """Verify every timeline, so that a fault in an old one does not hide the condition of the current one."""
    store, faults = open_store(location), []
    replay.restorable_timelines(store)
    for timeline in reader.timelines(store):
        try:
            _report_intact(f"{location}, timeline {timeline.name},", *verification.verify_timeline(timeline))
        except CorruptData as error:
            faults.append(str(error))
    if faults:
        raise CorruptData("\n".join(faults))


def _report_intact(name: str, manifest: Manifest, found: verify.DatabaseSummary) -> None:
    click.echo(
        f"{name} is intact: {pluralize(found.keys, 'key')}, revision {manifest.revision},"
        f" index {manifest.index}, as of {manifest.created}; state hash {found.digest}."
    )


@click.command("rebuild")
@cluster_options
@click.argument("name", metavar="NODE")
@click.option(
    "--force", is_flag=True, help="Rebuild the node even if it is the leader; leadership is transferred first."
)
@click.option("--discard", is_flag=True, help="Delete the damaged data instead of keeping it.")
def rebuild_node(options: ClusterOptions, name: str, force: bool, discard: bool) -> None:
    """Rebuild a node's data after a disk failure.

    It gets a fresh copy from the other nodes. Run this on the node's machine. If it is interrupted, run it again.
    """
    configuration = options.cluster().config
    name = next((one.name for one in configuration.nodes if name == str(one.id)), name)
    _, admin = options.connect()
    work = rebuild.Rebuild(configuration, name, admin, advise)
    work.run(
        force=force,
        discard=discard,
        progress=lambda entries: progress.display(f"{name} is catching up", entries, "entries"),
    )
    click.echo(f"{name} is rebuilt.")


COMMANDS = (backups, rebuild_node)
