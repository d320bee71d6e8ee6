"""The command `restore`."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime
from pathlib import Path

import click
from click.core import ParameterSource

from vaultdb.cli.console import advise, exit_on_termination, warn
from vaultdb.cli.moments import MOMENT
from vaultdb.cli.options import ClusterOptions, cluster_options, find_node
from vaultdb.cli.paths import ARCHIVE, TIMELINE
from vaultdb.config import Config
from vaultdb.errors import CorruptData
from vaultdb.maintenance import progress, restore, verify
from vaultdb.maintenance.archive import lineage, reader, replay
from vaultdb.maintenance.archive.store import local_path, open_store
from vaultdb.supervisor.ownership import nearest_existing


def _unless_default(context: click.Context, _option: click.Parameter, value: int) -> int | None:
    return None if context.get_parameter_source("bump") is ParameterSource.DEFAULT else value


BUMP_REVISIONS = click.option(
    "--bump-revisions",
    "bump",
    type=click.IntRange(1, 1 << 50),
    default=restore.REVISIONS_BUMP,
    callback=_unless_default,
    metavar="N",
    help="Advance the revision by N, which must exceed the number of lost writes; default: a billion, or more if the"
    " archive requires it.",
)
KEEP_TOKENS = click.option("--keep-tokens", is_flag=True, help="Keep the tokens too. This undoes later revocations.")


@click.command("restore")
@cluster_options
@click.argument("source", metavar="DIR|ARCHIVE", type=ARCHIVE)
@click.option(
    "--at", "moment", type=MOMENT, metavar="REVISION|TIME", help="Time or revision to restore; default: the latest."
)
@TIMELINE
@BUMP_REVISIONS
@click.option("--node", "names", metavar="NODE", multiple=True, help="Restore only this node; repeatable.")
@KEEP_TOKENS
@exit_on_termination()
def restore_backup(
    options: ClusterOptions, source: str, moment: int | datetime | None, timeline: str | None, bump: int | None,
    names: tuple[str, ...], keep_tokens: bool,
) -> None:  # fmt: skip
    """Initialise a new cluster from a backup or an archive.

    The cluster must not be running; start it afterwards. A backup is a directory or a tar file. An archive is a
    directory or a URL such as s3://bucket/path, and `vaultdb archive list` shows the times and revisions that it
    covers.
    """
    configuration, _ = options.load()
    chosen = {node.id: node for node in (find_node(configuration, name) for name in names)}
    nodes = list(chosen.values()) or [configuration.node(address.id) for address in configuration.nodes]
    backup = None if reader.is_archive(source) else local_path(source)
    if backup is not None:
        if backup.is_dir() or not backup.exists():
            verify.load(backup)
        if moment is not None or timeline is not None:
            raise click.UsageError(f"--at and --timeline require an archive, but {source} is a single backup.")
    restore.check_targets(configuration, nodes)
    with (
        _backup_from_archive(configuration, source, moment, timeline)
        if backup is None
        else verify.as_directory(backup, nearest_existing(configuration.data_path))
    ) as directory:
        manifest = verify.load(directory)
        bump = lineage.choose_bump(
            [configuration.backup.archive], manifest.revision, bump,
            must_agree=bool(names), warn=warn, source=source if backup is None else "",
        )  # fmt: skip
        found = verify.read_all(directory, manifest)
        try:
            verify.check_history(source, found)
        except CorruptData as error:
            warn(str(error))
        with progress.display("restore", manifest.total_bytes) as advance:
            restored = restore.restore(
                configuration, directory, manifest, bump, advance, only=nodes, keep_tokens=keep_tokens
            )
    names_text = ", ".join(node.name for node in nodes)
    click.echo(restore.describe_backup(manifest, found.keys))
    click.echo(
        f"Restored {names_text} in {configuration.data_path} from {source} (revision {manifest.revision}). The next"
        f" revision is {restored.revision + 1}. You can start the new cluster now."
    )
    if notice := restored.notice():
        advise(notice)


@contextmanager
def _backup_from_archive(
    configuration: Config, location: str, moment: int | datetime | None, name: str | None
) -> Iterator[Path]:
    """Replay an archive up to the revision or time `moment`, and yield the temporary backup directory that results. It
    is created on the same disk as the nodes' data, because TMPDIR is often too small.
    """
    until = replay.until_of(moment)
    timeline = replay.choose_timeline(open_store(location), until, name)
    with replay.temporary_directory(nearest_existing(configuration.data_path)) as scratch:
        target = scratch / "backup"
        manifest = replay.write_backup(timeline, until, configuration.storage, target, on_damaged_base=_on_damaged_base)
        click.echo(
            f"Replayed the timeline {timeline.name} up to revision {manifest.revision}, as of {manifest.created}."
        )
        yield target


def _on_damaged_base(error: CorruptData) -> None:
    warn(f"a base backup cannot be used: {error}")


COMMANDS = (restore_backup,)
