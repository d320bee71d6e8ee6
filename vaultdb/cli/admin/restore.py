"""The command `restore`."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from datetime import datetime
from pathlib import Path

import click

from vaultdb.cli.console import exit_on_termination
from vaultdb.cli.moments import MOMENT
from vaultdb.cli.options import ClusterOptions, cluster_options, find_node
from vaultdb.cli.paths import ARCHIVE, TIMELINE
from vaultdb.config import Config
from vaultdb.errors import BadRequest, CorruptData
from vaultdb.maintenance import progress, restore, verify
from vaultdb.maintenance.archive import reader, replay
from vaultdb.maintenance.archive.store import local_path, open_store
from vaultdb.supervisor.ownership import nearest_existing


@click.command("restore")
@cluster_options
@click.argument("source", metavar="DIR|ARCHIVE", type=ARCHIVE)
@click.option(
    "--at", "moment", type=MOMENT, metavar="REVISION|TIME", help="The moment in the archive; default: the latest."
)
@TIMELINE
@click.option(
    "--bump-revisions",
    "bump",
    type=click.IntRange(1, 1 << 50),
    default=restore.REVISIONS_BUMP,
    show_default=True,
    metavar="N",
    help="Must exceed the number of writes since the backup.",
)
@click.option("--node", "names", metavar="NODE", multiple=True, help="Restore only this node; repeatable.")
@exit_on_termination()
def restore_backup(
    options: ClusterOptions, source: str, moment: int | datetime | None, timeline: str | None, bump: int,
    names: tuple[str, ...],
) -> None:  # fmt: skip
    """Initialise a new cluster from a backup or an archive.

    The cluster must not be running; start it afterwards. An archive is a directory or a URL such as s3://bucket/path,
    and `vaultdb archive list` shows which moments it has.
    """
    configuration, _ = options.load()
    chosen = {node.id: node for node in (find_node(configuration, name) for name in names)}
    nodes = list(chosen.values()) or [configuration.node(address.id) for address in configuration.nodes]
    backup = None if reader.is_archive(source) else local_path(source)
    if backup is not None:
        verify.load(backup)
        if moment is not None or timeline is not None:
            raise click.UsageError(f"--at and --timeline require an archive, but {source} is a single backup.")
    restore.check_targets(configuration, nodes)
    with (
        _backup_from_archive(configuration, source, moment, timeline, bump) if backup is None else nullcontext(backup)
    ) as directory:
        manifest = verify.load(directory)
        verify.read_all(directory, manifest)
        with progress.display("restore", manifest.total_bytes) as advance:
            restored = restore.restore(configuration, directory, manifest, bump, advance, only=nodes)
    names_text = ", ".join(node.name for node in nodes)
    click.echo(
        f"Restored {names_text} in {configuration.data_path} from {source} (revision {manifest.revision}). The next"
        f" revision is {restored.revision + 1}. You can start the new cluster now."
    )


@contextmanager
def _backup_from_archive(
    configuration: Config, location: str, moment: int | datetime | None, name: str | None, bump: int
) -> Iterator[Path]:
    """Replay an archive up to the revision or time `moment`, and yield the temporary backup directory that results. It
    is created on the same disk as the nodes' data, because TMPDIR is often too small.
    """
    until = replay.until_of(moment)
    timeline = replay.choose_timeline(open_store(location), until, name)
    with replay.temporary_directory(nearest_existing(configuration.data_path)) as scratch:
        target = scratch / "backup"
        manifest = replay.write_backup(timeline, until, configuration.storage, target, on_damaged_base=_warn)
        if (later := replay.end_of(timeline).revision - manifest.revision) >= bump:
            raise BadRequest(f"the archive has {later} later revisions, so --bump-revisions must be higher than that")
        click.echo(f"Replayed the timeline {timeline.name} up to revision {manifest.revision}, of {manifest.created}.")
        yield target


def _warn(error: CorruptData) -> None:
    click.echo(f"Warning: a base backup cannot be used: {error}", err=True)


COMMANDS = (restore_backup,)
