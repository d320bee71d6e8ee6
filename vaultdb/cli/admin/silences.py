"""The command that silences alerts during maintenance."""

from __future__ import annotations

import json

import click

from vaultdb.cli.admin import monitor_admin
from vaultdb.cli.durations import Duration
from vaultdb.cli.options import ClusterOptions, cluster_options


@click.command("silence")
@cluster_options
@click.argument("words", metavar="[NODE] [DURATION]", nargs=-1)
@click.option("--all", "everything", is_flag=True, help="Silence all alerts, instead of those about NODE.")
@click.option("--reason", default="", metavar="TEXT", help="Reason to display with the silence.")
@click.option("--end", "is_end", is_flag=True, help="End the silence now.")
@click.option("--json", "as_json", is_flag=True, help="Machine-readable.")
def silence(
    options: ClusterOptions, words: tuple[str, ...], everything: bool, reason: str, is_end: bool, as_json: bool
) -> None:
    """Silence alerts about NODE for DURATION (30m, 2h, 1d), or list the silences.

    The monitor must be running. When the silence expires, it sends alerts for any remaining problems.
    """
    node, rest = (None, words) if everything or not words else (words[0], words[1:])
    is_list = not words and not everything
    if len(rest) != (0 if is_end or is_list else 1) or (is_list and (is_end or reason)):
        raise click.UsageError(
            "Specify NODE DURATION, --all DURATION, NODE --end or --all --end. To list the silences, give no arguments."
        )
    wanted_ms = round(1000 * Duration(None).convert(rest[0], None, None)) if rest else 0
    monitor = monitor_admin.MonitorAdmin(options.local_cluster().config)
    if is_list:
        found = monitor.silences()
    elif is_end:
        found = monitor.end_silence(node)
    else:
        found = monitor.silence(node, wanted_ms, reason)
    if as_json:
        click.echo(json.dumps(found, indent=2))
        return
    for one in found["silences"]:
        click.echo(one["sentence"])
    if not found["silences"]:
        click.echo("No alerts are silenced.")
    if found["unsaved"] and found["silences"]:
        click.echo(
            f"The silences could not be saved, and will be lost if the monitor restarts: {found['unsaved']}", err=True
        )


COMMANDS = (silence,)
