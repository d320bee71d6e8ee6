"""Commands for keys and values: get, put, del, incr, scan, watch."""

from __future__ import annotations

import itertools
import sys
from decimal import Decimal
from typing import TYPE_CHECKING, Any

import click

from vaultdb import decimals, limits
from vaultdb.cli import completion, output
from vaultdb.cli.connection import EXIT_NO, data_command, exit_with_error
from vaultdb.cli.console import DataCommand
from vaultdb.cli.durations import Duration
from vaultdb.cli.moments import MOMENT
from vaultdb.errors import Incomplete, VaultError

if TYPE_CHECKING:
    from vaultdb.client._core.requests import Read
    from vaultdb.client._core.revisions.history import Moment
    from vaultdb.client.blocking import Client, ScanIterator

_TERMINAL_ENTRIES = 100
_COUNTED_MAX = 10_000


KEY = click.argument("key", shell_complete=completion.complete_keys)
PREFIX = click.argument("prefix", required=False, shell_complete=completion.complete_keys)
AS_JSON = click.option("--json", "as_json", is_flag=True, help="Machine-readable.")
AS_HEX = click.option("--hex", "as_hex", is_flag=True, help="Show values in hexadecimal.")
IS_HEX = click.option("--hex", "is_hex", is_flag=True, help="The value is given in hexadecimal.")
STALE = click.option(
    "--stale", is_flag=True, help="Read the node's local data, which may be outdated, even without a leader."
)


def _read_level(stale: bool) -> Read:
    return "stale" if stale else "linearizable"


@click.command(cls=DataCommand)
@data_command
@KEY
@AS_JSON
@AS_HEX
@click.option("--raw", is_flag=True, help="Print only the bytes, without a newline.")
@STALE
@click.option("--at", "moment", type=MOMENT, metavar="REVISION|TIME", help="Show the value at this revision or time.")
def get(
    client: Client[bytes], key: str, as_json: bool, as_hex: bool, raw: bool, stale: bool, moment: Moment | None
) -> None:
    """Show the value or the elements of KEY. Exit status 3 if there is no such key."""
    output.check_output_options(as_json=as_json, as_hex=as_hex)
    if moment is None:
        entry = client.entry(key, read=_read_level(stale))
    else:
        entry = client.using(read=_read_level(stale)).at(moment).entry(key)
    if entry.value is None:
        exit_with_error(f"there {'is' if moment is None else 'was'} no key {key!r}", EXIT_NO)
    elif entry.value.startswith(limits.COLLECTION_MARKER) and moment is None and not raw:
        from vaultdb.cli.data.elements import print_elements

        print_elements(client, key, _read_level(stale), as_json=as_json, as_hex=as_hex)
    elif as_json:
        output.print_json(output.document(key, entry.value, revision=entry.revision))
    elif as_hex:
        click.echo(entry.value.hex())
    else:
        output.print_bytes(entry.value if raw else entry.value + b"\n")


@click.command(cls=DataCommand)
@data_command
@KEY
@click.argument("value", required=False)
@click.option("--ttl", type=Duration(), metavar="SECONDS", help="Delete the key after this time (90, 30m, 7d).")
@click.option(
    "--if-revision",
    type=click.IntRange(0),
    metavar="N",
    help="Write only if the key has revision N; 0: only if it does not exist.",
)
@IS_HEX
@AS_JSON
def put(
    client: Client[bytes],
    key: str,
    value: str | None,
    ttl: float | None,
    if_revision: int | None,
    is_hex: bool,
    as_json: bool,
) -> None:
    """Set KEY to VALUE, and show the revision. Without VALUE, the contents of standard input are used.

    Exit status 3 if the key does not have the revision given by --if-revision, or 4 if the outcome is unknown.
    """
    revision = client.put(key, read_value(value, is_hex=is_hex), ttl_s=ttl, if_revision=if_revision)
    _print_number(key, revision=revision, as_json=as_json)


def read_value(value: str | None, *, is_hex: bool) -> bytes:
    """Return the bytes of the argument VALUE, or of standard input if it is missing."""
    if value is None and is_interactive():
        click.echo("Type the value, then press Ctrl-D on a new line.", err=True)
    given = sys.stdin.buffer.read() if value is None else value.encode(errors="surrogateescape")
    return output.from_hex(given) if is_hex else given


def given_bounds(low: object, high: object) -> dict[str, Any]:
    """Return the keyword arguments for the bounds of an increment that are not None."""
    return {name: bound for name, bound in (("min", low), ("max", high)) if bound is not None}


def amount(text: str | int) -> int | Decimal:
    """Parse a number of `incr`, which is decimal if it has a point or an exponent. Raises BadParameter."""
    if decimals.has_point_or_exponent(str(text).encode(errors="replace")):
        return Decimal(text)
    try:
        return int(text)
    except ValueError:
        raise click.BadParameter(f"{text!r} is not a valid integer or decimal number.") from None


@click.command(cls=DataCommand)
@data_command
@KEY
@click.argument("by", metavar="[N]", type=amount, default=1)
@click.option("--min", "low", type=amount, metavar="N", help="Fail if the result would be below this value.")
@click.option("--max", "high", type=amount, metavar="N", help="Fail if the result would be above this value.")
@AS_JSON
def incr(client: Client[bytes], key: str, by: Any, low: Any, high: Any, as_json: bool) -> None:
    """Increment KEY by N (default 1), and show the result. N is added exactly once, even if nodes fail.

    If N or a bound has a decimal point, the sum is an exact decimal.
    """
    _print_number(key, value=printable(client.increment(key, by, **given_bounds(low, high))), as_json=as_json)


def printable(number: int | Decimal) -> int | str:
    """Return a number as the HTTP API does: a decimal becomes a string without an exponent."""
    return f"{number:f}" if isinstance(number, Decimal) else int(number)


def _print_number(key: str, *, as_json: bool, **fields: int | str) -> None:
    if as_json:
        output.print_json({"key": key, **fields})
    else:
        click.echo(next(iter(fields.values())))


@click.command("del", cls=DataCommand)
@data_command
@click.argument("keys", metavar="[KEY]...", nargs=-1, shell_complete=completion.complete_keys)
@click.option("--prefix", metavar="TEXT", help="Delete every key that starts with TEXT.")
@click.option("--all", "everything", is_flag=True, help="Delete every key.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@AS_JSON
def delete(
    client: Client[bytes], keys: tuple[str, ...], prefix: str | None, everything: bool, yes: bool, as_json: bool
) -> None:
    """Delete the given keys or, after confirmation, a key range. Shows how many keys were deleted."""
    if (keys != ()) + (prefix is not None) + everything != 1:
        raise click.UsageError("Specify exactly one of KEY, --prefix and --all.")
    if keys:
        deleted = 0
        try:
            for key in keys:
                deleted += client.delete(key)
        except VaultError as error:
            if deleted:
                raise Incomplete(deleted, error) from error
            raise
    elif prefix == "":
        raise click.UsageError("an empty prefix matches every key; to delete them all, use --all")
    else:
        _confirm(client, prefix, yes)
        deleted = client.delete_range(prefix, everything=everything)
    if as_json:
        output.print_json({"deleted": deleted})
    else:
        click.echo(deleted)


def is_interactive() -> bool:
    """Return whether standard input is a terminal, so that the user can be prompted."""
    return sys.stdin.isatty()


def _confirm(client: Client[bytes], prefix: str | None, yes: bool) -> None:
    """Ask for confirmation before a range is deleted, and exit unless the user confirms or passed --yes."""
    if yes:
        return
    if not is_interactive():
        raise click.UsageError(
            "cannot ask for confirmation, because standard input is not a terminal; use --yes to delete the keys"
        )
    count = sum(1 for _ in client.scan(prefix, keys_only=True, limit=_COUNTED_MAX + 1))
    number = f"more than {_COUNTED_MAX}" if count > _COUNTED_MAX else str(count)
    which = "all keys" if prefix is None else f"the keys that start with {prefix!r}"
    click.confirm(f"Delete {which} ({number})?", abort=True)


@click.command(cls=DataCommand)
@data_command
@PREFIX
@click.option("--start", default="", metavar="KEY", help="First key of the range.")
@click.option("--end", default="", metavar="KEY", help="End of the range; this key is not included.")
@click.option(
    "--limit",
    type=click.IntRange(1),
    metavar="N",
    help="Show at most N keys; default: 100 on a terminal, otherwise all.",
)
@click.option("--reverse", is_flag=True, help="Start with the last key.")
@click.option("--keys", "keys_only", is_flag=True, help="Show only the keys.")
@AS_JSON
@AS_HEX
@STALE
@click.option("--at", "moment", type=MOMENT, metavar="REVISION|TIME", help="Show the keys at this revision or time.")
def scan(
    client: Client[bytes], prefix: str | None, start: str, end: str, limit: int | None, reverse: bool, keys_only: bool,
    as_json: bool, as_hex: bool, stale: bool, moment: Moment | None,
) -> None:  # fmt: skip
    """Show keys and their values as of a single revision.

    PREFIX selects the keys that start with it; the default is all keys. In a pipe, each line has a key, a tab and the
    value; with --json, each line is an object.
    """
    output.check_output_options(as_json=as_json, as_hex=as_hex)
    is_table = output.is_terminal() and not as_json
    shown = limit or (_TERMINAL_ENTRIES if is_table else None)
    wanted = shown if limit or shown is None else shown + 1
    reader = client.using(read=_read_level(stale))
    if moment is None:
        entries: ScanIterator[Any] = reader.scan(
            prefix, start=start, end=end, limit=wanted, reverse=reverse, keys_only=keys_only
        )
    elif reverse:
        raise click.UsageError("--reverse cannot be combined with --at.")
    else:
        entries = reader.at(moment).scan(prefix, start=start, end=end, limit=wanted, keys_only=keys_only)
    if is_table:
        first = next(entries, None)
        if first is None:
            click.echo("No keys found.", err=True)
            return
        output.print_table(itertools.islice(itertools.chain([first], entries), shown), as_hex=as_hex)
        if next(entries, None) is not None:
            click.echo(f"There are more than {shown} keys. To see them, use --limit N.", err=True)
        return
    for entry in entries:
        if as_json:
            output.print_json(output.document(entry.key, entry.value, revision=entry.revision))
        else:
            click.echo(output.format_entry(entry.key, entry.value, as_hex=as_hex))


@click.command(cls=DataCommand)
@data_command
@PREFIX
@click.option("--key", metavar="KEY", help="Watch only this key.")
@click.option("--from-revision", type=click.IntRange(1), metavar="N", help="Start with revision N instead of now.")
@click.option("--limit", type=click.IntRange(1), metavar="N", help="Stop after N events.")
@AS_JSON
@AS_HEX
def watch(
    client: Client[bytes],
    prefix: str | None,
    key: str | None,
    from_revision: int | None,
    limit: int | None,
    as_json: bool,
    as_hex: bool,
) -> None:
    """Show changes to keys as they happen, until you press Ctrl-C.

    PREFIX selects the keys that start with it; the default is all keys. Each line has the revision, the kind of change,
    the key and the value, separated by tabs; with --json, it is an event.
    """
    output.check_output_options(as_json=as_json, as_hex=as_hex)
    if key is not None and prefix is not None:
        raise click.UsageError("PREFIX cannot be combined with --key.")
    with client.watch(prefix, key=key, from_revision=from_revision) as changes:
        for event in itertools.islice(changes, limit):
            output.print_event(event, as_json=as_json, as_hex=as_hex)
            sys.stdout.flush()


COMMANDS = (get, put, delete, incr, scan, watch)
