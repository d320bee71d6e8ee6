"""The command `recover`, for a cluster that has permanently lost its majority."""

from __future__ import annotations

import sys
from pathlib import Path

import click

from vaultdb.cli.admin.restore import BUMP_REVISIONS, KEEP_TOKENS
from vaultdb.cli.console import warn
from vaultdb.cli.options import ClusterOptions, cluster_options
from vaultdb.cli.paths import PATH
from vaultdb.errors import Unavailable
from vaultdb.maintenance import recover, stopped_node, survivors
from vaultdb.maintenance.archive import lineage
from vaultdb.maintenance.loginspect import LogEnd
from vaultdb.net import known_members

CONFIRMATION = "the others are lost"


@click.command("recover")
@cluster_options
@click.option(
    "--from",
    "source",
    metavar="DIR",
    required=True,
    type=PATH,
    help="Data directory of the best survivor: highest term of the last entry, then highest index.",
)
@click.option(
    "--other",
    "others",
    metavar="DIR",
    multiple=True,
    type=PATH,
    help="Data directory of another survivor, for comparison; repeatable. Those next to DIR are always compared.",
)
@click.option(
    "--ignore", "ignored", metavar="NODE", multiple=True, help="Treat NODE as lost without contacting it; repeatable."
)
@click.option("--node", "name", metavar="NODE", help="Node that gets the data; default: the node that it came from.")
@BUMP_REVISIONS
@KEEP_TOKENS
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
def recover_cluster(
    options: ClusterOptions, source: Path, others: tuple[Path, ...], ignored: tuple[str, ...], name: str | None,
    bump: int | None, keep_tokens: bool, yes: bool,
) -> None:  # fmt: skip
    """Create a new cluster after permanently losing a majority of nodes.

    The new cluster has one node, with the data in DIR. Everything in DIR is kept, but writes that only the lost nodes
    had are gone. No node may be running on the data. Old data in the same place is moved aside. If the command is
    interrupted, run it again.
    """
    listed, configuration = options.load()[0], options.local_cluster().config
    done = recover.finish(configuration)
    if done is None:
        with stopped_node.locked(source):
            end = stopped_node.read_log_end(source)
            click.echo(f"{source}: the last entry has term {end.term} and index {end.index}.")
            node = recover.target_of(configuration, source, end, name)
            for line in survivors.compare(configuration, source, end, others, ignored):
                click.echo(line)
            if not (archive := configuration.backup.archive):
                click.echo("No archive is configured, so none was checked for later writes.")
            elif warning := lineage.compare_survivor(archive, end.cluster_id, end.index):
                warn(warning)
            _confirm(end, yes=yes)
            if not yes:  # A node may have come back while the prompt was waiting.
                survivors.compare(configuration, source, end, others, ignored)
        is_listed = any(address.id == node.id for address in listed.nodes)
        chosen = recover.RecoveryOptions(revisions_bump=bump, keep_tokens=keep_tokens, is_listed=is_listed, warn=warn)
        done = recover.recover(configuration, node, source, chosen)
    known_members.forget_reached()
    revision = "" if done.old_revision is None else f" (revision {done.old_revision})"
    click.echo(
        f"Recovered {done.node} in {configuration.data_path} up to index {done.index}{revision}; the next revision is"
        f" {done.revision + 1}. {stopped_node.unconfirmed_text(done.unconfirmed)}"
    )
    if done.moved:
        asides = ", ".join(str(configuration.data_path / aside) for aside in done.moved.values())
        click.echo(f"The old data was moved to {asides}. Delete it once you are sure that the new cluster works.")
    click.echo(
        f"You can start {done.node} now, as a new cluster of one node. Other nodes can join it without their old data."
    )
    if done.notice:
        click.echo(done.notice)


def _confirm(end: LogEnd, *, yes: bool) -> None:
    click.echo(
        f"This creates a new cluster from this data. Writes after term {end.term}, index {end.index} are lost, even if"
        " they were acknowledged. The lost nodes must never start again."
    )
    if yes:
        return
    click.echo(f'Type "{CONFIRMATION}" to continue: ', nl=False)
    if sys.stdin.readline().strip() != CONFIRMATION:
        raise Unavailable("the recovery was not confirmed, so nothing was changed. In a script, use --yes")


COMMANDS = (recover_cluster,)
