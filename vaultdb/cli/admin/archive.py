"""The command `archive`."""

from __future__ import annotations

import contextlib
import json
import sys
from typing import Any

import click

from vaultdb.cli.console import DefaultCommandGroup
from vaultdb.cli.options import ClusterOptions, cluster_options
from vaultdb.cli.paths import ARCHIVE
from vaultdb.cluster import foreground
from vaultdb.errors import ConfigInvalid, CorruptData, NotFound, WrongRelease
from vaultdb.maintenance import progress
from vaultdb.maintenance.archive import archiver, deletion, reader, replay, tail
from vaultdb.maintenance.archive.format import Position
from vaultdb.maintenance.archive.reader import Timeline
from vaultdb.maintenance.archive.store import Store, open_store
from vaultdb.runtime import logs


@click.group("archive", cls=DefaultCommandGroup, default="run", invoke_without_command=True)
@click.pass_context
def archive(context: click.Context) -> None:
    """Create, list or delete continuous backups. `archive` alone is short for `archive run`."""
    if context.invoked_subcommand is None:
        context.invoke(run_archiver)


@archive.command("run")
@cluster_options
@click.option("--node", metavar="NODE", help="Read from this member, such as a learner, whenever it is available.")
@click.option("--stopped", is_flag=True, help="Archive the last writes of the stopped nodes on this machine, and exit.")
def run_archiver(options: ClusterOptions, node: str | None, stopped: bool) -> None:
    """Continuously save base backups and the log to the archive set in `backup.archive`.

    It runs in the foreground, logs to standard error, and stops on SIGTERM or Ctrl-C. If several archivers run, one of
    them is active.
    """
    if stopped and node is not None:
        raise click.UsageError("--stopped cannot be combined with --node.")
    configuration = options.local_cluster().config
    if not configuration.backup.archive:
        raise ConfigInvalid(
            "backup.archive", ["no archive location is set; specify a directory, or a URL such as s3://bucket/path"]
        )
    logs.configure(configuration.logging, process="archiver")
    if stopped:
        end = tail.archive_tail(configuration, open_store(configuration.backup.archive))
        click.echo(f"The archive contains all writes up to revision {end.revision}.")
    else:
        sys.exit(archiver.run(configuration, foreground.ForegroundSupervision(), node))


@archive.command("list")
@cluster_options
@click.argument("location", metavar="[ARCHIVE]", type=ARCHIVE, required=False)
@click.option("--json", "as_json", is_flag=True, help="Machine-readable.")
def list_archive(options: ClusterOptions, location: str | None, as_json: bool) -> None:
    """Show which times and revisions can be restored. The default is the configured archive.

    This does not read the data, so it shows a gap in the log, but not a damaged object.
    """
    store = _open(options, location)
    if not (timelines := reader.timelines(store)):
        raise NotFound(f"there is no archive in {store.location}")
    if as_json:
        click.echo(json.dumps([*map(_timeline_document, timelines)], indent=2))
        return
    for timeline in timelines:
        click.echo(_timeline_text(timeline))


@archive.command("delete")
@cluster_options
@click.argument("location", metavar="[ARCHIVE]", type=ARCHIVE, required=False)
@click.option("--timeline", "name", metavar="NAME", required=True, help="The timeline to delete.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
def delete_timeline(options: ClusterOptions, location: str | None, name: str, yes: bool) -> None:
    """Delete a timeline that is no longer needed. The default is the configured archive.

    You cannot delete the most recent timeline, or one that was active within the last five minutes. If the command is
    interrupted, run it again.
    """
    store = _open(options, location)
    timeline = deletion.deletable_timeline(store, name)
    click.echo(_timeline_text(timeline))
    if not yes:
        click.confirm("This may be the only copy of a lost cluster's last writes. Delete it permanently?", abort=True)
        deletion.deletable_timeline(store, name)  # its archiver may have resumed meanwhile
    with progress.display("delete", None, "objects") as advance:
        deletion.delete_timeline(timeline, advance)
    click.echo(f"Deleted the timeline {name} from {store.location}.")


def _open(options: ClusterOptions, location: str | None) -> Store:
    if not (location := location or options.load()[0].backup.archive):
        raise click.UsageError("Specify an ARCHIVE, or set backup.archive in the configuration.")
    return open_store(location)


def _timeline_text(timeline: Timeline) -> str:
    bases, checks = timeline.bases(), timeline.checks()
    if not bases:
        return f"Timeline {timeline.name}: no base backup, so nothing can be restored"
    checked = f"last checked {replay.time_text(checks[-1].time_ms)}" if checks else "never checked"
    heading = f"Timeline {timeline.name}: {len(bases)} base backup{'s' * (len(bases) > 1)}, {checked}"
    ranges = [" to ".join(replay.moment_text(end.revision, end.time_ms) for end in span) for span in timeline.spans()]
    origin = _origin(timeline)
    cluster = f"cluster {origin['cluster'] or 'unknown'} (id {origin['cluster_id'] or 'unknown'})"
    parent = f"parent {origin['parent']}" if origin["parent"] else "no recorded parent"
    return f"{heading}\n  {cluster}, {parent}\n  " + "\n  a gap in the log, which cannot be restored\n  ".join(ranges)


def _origin(timeline: Timeline) -> dict[str, str | None]:
    origin = {"cluster": None, "cluster_id": None, "parent": timeline.parent()}
    with contextlib.suppress(CorruptData, WrongRelease):  # Such a timeline must still be listed and deleted.
        if manifest := timeline.last_manifest():
            origin |= {"cluster": manifest.cluster, "cluster_id": manifest.cluster_id or None}
    return origin


def _timeline_document(timeline: Timeline) -> dict[str, Any]:
    checks = timeline.checks()
    return {
        "timeline": timeline.name,
        **_origin(timeline),
        "ranges": [{"from": _document(span.first), "to": _document(span.last)} for span in timeline.spans()],
        "bases": [*map(_document, timeline.bases())],
        "last_check": _document(checks[-1]) if checks else None,
    }


def _document(position: Position) -> dict[str, Any]:
    return {"revision": position.revision, "time": replay.time_text(position.time_ms) if position.time_ms else None}


COMMANDS = (archive,)
