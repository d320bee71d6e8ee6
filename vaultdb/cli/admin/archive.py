"""The command `archive`."""

from __future__ import annotations

import click

from vaultdb.cli.admin.restore import list_archive
from vaultdb.cli.console import DefaultCommandGroup
from vaultdb.cli.options import ClusterOptions, cluster_options
from vaultdb.cluster import foreground
from vaultdb.errors import ConfigInvalid
from vaultdb.maintenance.archive import archiver
from vaultdb.runtime import logs


@click.group("archive", cls=DefaultCommandGroup, default="run", invoke_without_command=True)
@click.pass_context
def archive(context: click.Context) -> None:
    """Keep continuous backups, or list what they can restore. `archive` alone is short for `archive run`."""
    if context.invoked_subcommand is None:
        context.invoke(run_archiver)


@archive.command("run")
@cluster_options
def run_archiver(options: ClusterOptions) -> None:
    """Continuously save base backups and the log to the archive set in `backup.archive`.

    It runs in the foreground, logs to standard error, and stops on SIGTERM or Ctrl-C. If several archivers run, one of
    them is active.
    """
    configuration = options.cluster().config
    if not configuration.backup.archive:
        raise ConfigInvalid("backup.archive", ["is not set; it names a directory, or a URL such as s3://bucket/path"])
    logs.configure(configuration.logging, process="archiver")
    archiver.run(configuration, foreground.ForegroundSupervision())


archive.add_command(list_archive)

COMMANDS = (archive,)
