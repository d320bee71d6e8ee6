"""Commands for tapes: append, consumers and trim."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from vaultdb.cli import output
from vaultdb.cli.connection import data_command
from vaultdb.cli.console import DataCommand
from vaultdb.cli.data.keys import AS_JSON, IS_HEX, PREFIX, read_value
from vaultdb.cli.durations import Duration

if TYPE_CHECKING:
    from vaultdb.client.blocking import Client


@click.command(cls=DataCommand)
@data_command
@click.argument("prefix")
@click.argument("value", required=False)
@click.option("--ttl", type=Duration(), metavar="SECONDS", help="Delete the entry after this time (90, 30m, 7d).")
@IS_HEX
@AS_JSON
def append(
    client: Client[bytes], prefix: str, value: str | None, ttl: float | None, is_hex: bool, as_json: bool
) -> None:
    """Store VALUE as the next entry of the tape PREFIX, and show its number.

    Without VALUE, the contents of standard input are used. Exit status 4 if the outcome is unknown.
    """
    from vaultdb.client._core.reading.tapes import entry_key

    number = client.append(prefix, read_value(value, is_hex=is_hex), ttl_s=ttl)
    if as_json:
        output.print_json({"key": entry_key(prefix, number), "number": number})
    else:
        click.echo(number)


@click.command(cls=DataCommand)
@data_command
@PREFIX
@AS_JSON
def consumers(client: Client[bytes], prefix: str | None, as_json: bool) -> None:
    """Show the position and lag of each consumer.

    PREFIX selects one tape; the default is all tapes. The lag is the number of entries after the position, and the
    owner is the process that is active, if there is one.
    """
    found = client.consumers(prefix)
    if not found:
        click.echo("There are no consumers.", err=True)
    elif as_json:
        for one in found:
            output.print_json({**one._asdict(), "lag": one.lag})
    else:
        rows = [(one.prefix, one.name, one.position, one.last_number, one.lag, one.owner or "-") for one in found]
        heading = ("tape", "consumer", "position", "last", "lag", "owner")
        cells = [[output.printable(str(cell).encode()) for cell in row] for row in (heading, *rows)]
        widths = [max(map(len, column)) for column in zip(*cells, strict=True)]
        for row in cells:
            click.echo("  ".join(map(str.ljust, row, widths)).rstrip())


@click.command(cls=DataCommand)
@data_command
@click.argument("prefix")
@click.option("--through", type=click.IntRange(0), metavar="N", help="Keep the entries after number N.")
@click.option("--force", is_flag=True, help="Delete all entries up to --through, regardless of consumers.")
@AS_JSON
def trim(client: Client[bytes], prefix: str, through: int | None, force: bool, as_json: bool) -> None:
    """Delete the consumed entries of the tape PREFIX.

    Shows how many entries were deleted. Without --force, the command stops at the slowest consumer, keeps the newest
    entry, and fails if the tape has no consumers. Exit status 4 if it may have deleted only some of the entries.
    """
    if force and through is None:
        raise click.UsageError("--force requires --through.")
    deleted = client.trim(prefix, through=through, force=force)
    if as_json:
        output.print_json({"deleted": deleted})
    else:
        click.echo(deleted)


COMMANDS = (append, consumers, trim)
