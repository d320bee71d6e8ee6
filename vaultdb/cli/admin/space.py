"""The commands `du` and `compact`, which show what takes up space and give it back."""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from dataclasses import asdict
from typing import TYPE_CHECKING

import click

from vaultdb.cli.admin.members import find_member
from vaultdb.cli.admin_client import admin_of
from vaultdb.cli.connection import data_command
from vaultdb.cli.console import DataCommand
from vaultdb.cli.options import ClusterOptions, cluster_options
from vaultdb.cli.output import print_json, printable
from vaultdb.client.admin import ClusterAdmin
from vaultdb.errors import Forbidden, NotFound, Unauthorized, Unavailable, VaultError
from vaultdb.maintenance.progress import size_text
from vaultdb.runtime.clock import sleep_ms

if TYPE_CHECKING:
    from vaultdb.client.blocking import Client
    from vaultdb.client.usage import DiskUsage, Usage

_MARKS = {"exact": "", "estimate": "~", "at_least": ">="}
_LEGENDS = {
    "estimate": "~ marks an estimate from a sample of the keys.",
    "at_least": ">= marks a lower bound: the node is still sampling its keys, so try again soon.",
}
_TOO_OLD = "the node runs an older release, which does not support this command"
_POLL_MS = 200


@click.command(cls=DataCommand)
@data_command
@click.argument("prefix", default="")
@click.option("--separator", default="/", metavar="TEXT", help="Separator between key segments; default: /.")
@click.option("--limit", type=click.IntRange(1, 1000), default=20, metavar="N", help="Show N entries; default: 20.")
@click.option("--stale", is_flag=True, help="Use one node's local data, even without a leader.")
@click.option("--json", "as_json", is_flag=True, help="Machine-readable.")
def du(client: Client[bytes], prefix: str, separator: str, limit: int, stale: bool, as_json: bool) -> None:
    """Show space usage under PREFIX, grouped by the next key segment.

    Without PREFIX, also show one node's disk usage, if the token has the "metrics" right.
    """
    try:
        usage = client.usage(prefix, separator=separator, limit=limit, read="stale" if stale else None)
    except NotFound as error:
        raise Unavailable(_TOO_OLD) from error
    disk = None
    if not prefix:
        with contextlib.suppress(Forbidden, NotFound):
            disk = client.disk_usage()
    if as_json:
        print_json({**asdict(usage), "disk": None if disk is None else asdict(disk)})
        return
    _print_usage(usage)
    if disk is not None:
        _print_disk(disk)
    for accuracy, legend in _LEGENDS.items():
        if accuracy in (usage.accuracy, None if disk is None else disk.data_accuracy):
            click.echo(legend)


def _print_usage(usage: Usage) -> None:
    rows = [(one.keys, one.bytes, one.accuracy, printable(one.name.encode())) for one in usage.entries]
    if other_keys := usage.keys - sum(one.keys for one in usage.entries):
        rows.append((other_keys, usage.bytes - sum(one.bytes for one in usage.entries), usage.accuracy, "(others)"))
    rows.append((usage.keys, usage.bytes, usage.accuracy, "(total)"))
    click.echo(f"{'keys':>14} {'size':>12}  name")
    for keys, size_bytes, accuracy, name in rows:
        mark = _MARKS[accuracy]
        click.echo(f"{f'{mark}{keys:,}':>14} {mark + size_text(size_bytes):>12}  {name}")


def _print_disk(disk: DiskUsage) -> None:
    click.echo(f"\nDisk of {disk.node}:")
    for name, size in (
        ("database files, which hold (before compression)", size_text(disk.database_bytes)),
        ("  data", _MARKS[disk.data_accuracy] + size_text(disk.data_bytes)),
        ("  history", size_text(disk.history_bytes)),
        ("  retained changes", size_text(disk.retained_bytes)),
        ("log", size_text(disk.log_bytes)),
        ("snapshots", size_text(disk.snapshot_bytes)),
        ("free", size_text(disk.free_bytes)),
    ):
        click.echo(f"{size:>27}  {name}")


@click.command()
@cluster_options
@click.argument("names", metavar="[NODE]...", nargs=-1)
def compact(options: ClusterOptions, names: Sequence[str]) -> None:
    """Reclaim the space used by deleted keys, trimmed history and purged values.

    The nodes are compacted one at a time, the leader last, and keep serving. Without NODE, all members are compacted.
    """
    configuration, admin = options.connect()
    document = admin.members()
    members = [find_member(document, name) for name in dict.fromkeys(names)] or document["members"]
    failed = []
    for member in sorted(members, key=lambda row: row["id"] == document["leader"]):
        click.echo(f"{member['name']}: ", nl=False)
        try:
            click.echo(_compact_node(admin_of(configuration, [(member["host"], member["http_port"])])))
        except (Unauthorized, Forbidden):
            click.echo("refused")
            raise
        except VaultError as error:
            click.echo(f"failed: {_TOO_OLD if isinstance(error, NotFound) else error}")
            failed.append(str(member["name"]))
    if failed:
        raise Unavailable(f"compaction did not finish on {', '.join(failed)}, so purged values may still be on disk")


def _compact_node(node: ClusterAdmin) -> str:
    """Compact one node, wait for the end, and return a description of the result. Raises VaultError."""
    before = _size_bytes(node)
    compaction = node.compact()
    while compaction["state"] == "running":
        sleep_ms(_POLL_MS)
        compaction = node.compaction()
    if compaction["state"] != "done":
        raise Unavailable(compaction["error"] or "the node restarted during the compaction; run the command again")
    after = _size_bytes(node)
    return "compacted" + ("" if before is None or after is None else f" from {size_text(before)} to {size_text(after)}")


def _size_bytes(node: ClusterAdmin) -> int | None:
    """Return the size of the node's database and log, or None if the token lacks permission to read it."""
    try:
        disk = node.disk()
    except Forbidden:
        return None
    return int(disk["database_bytes"] + disk["log_bytes"])


COMMANDS = (du, compact)
