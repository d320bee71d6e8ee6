"""Commands for earlier revisions: history, diff, revert."""

from __future__ import annotations

from datetime import datetime
from typing import TYPE_CHECKING

import click

from vaultdb import limits
from vaultdb.cli import completion, output
from vaultdb.cli.connection import data_command
from vaultdb.cli.console import DataCommand
from vaultdb.cli.data.keys import AS_HEX, AS_JSON, PREFIX, is_interactive
from vaultdb.cli.moments import MOMENT
from vaultdb.client.expressions import Key
from vaultdb.errors import BadRequest, Compacted, Conflict, PreconditionFailed, TooLarge

if TYPE_CHECKING:
    from vaultdb.client._core.history import Moment
    from vaultdb.client._core.requests import Comparison, Operation
    from vaultdb.client.blocking import Client
    from vaultdb.client.values import Difference, Entry, Purge

_KEYS_MAX = limits.COMMAND_OPERATIONS_MAX // 2
"""The maximum number of keys in a revert. Each needs one comparison and one operation in the transaction."""


@click.command(cls=DataCommand)
@data_command
@click.argument("words", metavar="[purge] KEY", nargs=-1, required=True, shell_complete=completion.complete_keys)
@click.option("--limit", type=click.IntRange(1), metavar="N", help="Show only the last N changes.")
@AS_JSON
@AS_HEX
def history(client: Client[bytes], words: tuple[str, ...], limit: int | None, as_json: bool, as_hex: bool) -> None:
    """Show the retained changes of KEY, newest first.

    With purge, erase all earlier values of KEY instead, such as a secret that was written by mistake. The current value
    stays.

    Each line has the revision, the local time, the kind of change and the value, separated by tabs. The time is - if it
    was not recorded. The kind names the token that the write came with, if there was one, and the cause of an automatic
    deletion. If earlier values were purged, the last lines say when and by whom.
    """
    output.check_output_options(as_json=as_json, as_hex=as_hex)
    *subcommand, key = words
    if subcommand not in ([], ["purge"]):
        raise click.UsageError("Write one KEY, or purge KEY.")
    if subcommand:
        client.purge(key)
        click.echo(
            f"Erased the earlier values of {key}. Copies may remain on the disks: see docs/developing/history.md."
        )
        return
    changes = client.history(key, limit=limit)
    if not changes and not changes.purges:
        click.echo("No changes found.", err=True)
    for revision, value, deleted, time, by, cause in changes:
        shown = _local(time)
        if as_json:
            fields = {"time": shown} if time else {}
            fields |= {name: one for name, one in (("by", by), ("cause", cause)) if one}
            output.print_json(
                output.document(key, value, revision=revision, **fields, **({"deleted": True} if deleted else {}))
            )
            continue
        origin = (f" by {by}" if by else "") + (f" ({cause.replace('_', ' ')})" if cause else "")
        if value is None:
            click.echo(f"{revision}\t{shown}\tdeleted{origin}")
        else:
            click.echo(f"{revision}\t{shown}\tput{origin}\t{value.hex() if as_hex else output.printable(value)}")
    if len(changes) != limit:
        for purge in changes.purges:
            _show_purge(key, purge, as_json=as_json)


def _show_purge(key: str, purge: Purge, *, as_json: bool) -> None:
    if as_json:
        details = ({"time": _local(purge.time)} if purge.time else {}) | ({"by": purge.by} if purge.by else {})
        output.print_json(output.document(key, None, revision=purge.revision, **details, purged=True))
    else:
        author = f" by {purge.by}" if purge.by else ""
        click.echo(f"{purge.revision}\t{_local(purge.time)}\tearlier values purged{author}")


def _local(time: datetime | None) -> str:
    return "-" if time is None else time.astimezone().isoformat(timespec="milliseconds")


@click.command(cls=DataCommand)
@data_command
@PREFIX
@click.option("--from", "begin", type=MOMENT, required=True, metavar="REVISION|TIME", help="Compare this state.")
@click.option("--to", "until", type=MOMENT, metavar="REVISION|TIME", help="With this one; default: the current one.")
@AS_JSON
@AS_HEX
def diff(
    client: Client[bytes], prefix: str | None, begin: Moment, until: Moment | None, as_json: bool, as_hex: bool
) -> None:
    """Show the keys that differ between two revisions.

    PREFIX selects the keys that start with it; the default is all keys. A line with - has a key and its earlier value,
    a line with + its later one, and a line with ? a key whose earlier value is no longer kept.
    """
    output.check_output_options(as_json=as_json, as_hex=as_hex)
    for one in client.diff(prefix, from_revision=begin, to_revision=until):
        if as_json:
            states = {"before": _document(one.before), "after": _document(one.after)}
            output.print_json({"key": one.key, **states})
        else:
            _print_difference(one.key, one.before, one.after, as_hex=as_hex)


@click.command(cls=DataCommand)
@data_command
@click.argument("prefix")
@click.option("--to", "moment", type=MOMENT, required=True, metavar="REVISION|TIME", help="The state to return to.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
def revert(client: Client[bytes], prefix: str, moment: Moment, yes: bool) -> None:
    """Atomically restore the keys that start with PREFIX to an earlier revision.

    The changes are shown first, as by `diff`. If one of the keys has changed since then, nothing happens, and the exit
    status is 3.
    """
    if not prefix:
        raise click.UsageError("an empty prefix matches every key; name a prefix")
    found = client.diff(prefix, from_revision=moment)
    _check_revertible(found)
    if not found:
        click.echo("Nothing to do: the keys are as they were then.", err=True)
        return
    for one in found:
        _print_difference(one.key, one.after, one.before)
    if not yes:
        if not is_interactive():
            raise click.UsageError("a revert requires --yes if standard input is not a terminal")
        click.confirm(f"Change {len(found)} keys?", abort=True)
    compare: list[Comparison] = [Key(one.key).revision == one.after.revision for one in found]
    then: list[Operation] = [_undo_operation(one) for one in found]
    outcome = client.txn(*compare, then=then)
    if not outcome:
        raise PreconditionFailed("a key has changed in the meantime; nothing has happened", 0)
    click.echo(outcome.revision)


def _check_revertible(found: list[Difference[bytes]]) -> None:
    """Raise an error with the reason if these differences cannot be reverted."""
    if len(found) > _KEYS_MAX:
        raise TooLarge(f"{len(found)} keys differ; one step can change {_KEYS_MAX}. Choose a longer prefix")
    for one in found:
        if "\ufffd" in one.key:
            raise BadRequest(f"the name of {one.key!r} may not be text; only a client for bytes can change it")
        if one.before is None:
            raise Compacted(f"what {one.key!r} was then, if it existed, is no longer kept")
        if one.bound:
            raise Conflict(f"{one.key!r} has a ttl or a lease, which a revert would end. Choose a longer prefix")


def _undo_operation(one: Difference[bytes]) -> Operation:
    if one.before is None or one.before.value is None:
        return Key(one.key).delete()
    return Key(one.key).put(one.before.value)


def _document(state: Entry[bytes] | None) -> dict[str, object] | None:
    """Return the JSON for one side of a diff: None if the key did not exist, and {} if its state is no longer kept."""
    if state is None:
        return {}
    if state.value is None:
        return None
    fields = output.document(state.key, state.value, revision=state.revision)
    del fields["key"]
    return fields


def _print_difference(
    key: str, before: Entry[bytes] | None, after: Entry[bytes] | None, *, as_hex: bool = False
) -> None:
    for sign, state in (("-", before), ("+", after)):
        if state is None:
            click.echo(f"?\t{output.format_entry(key, None)}")
        elif state.value is not None:
            click.echo(f"{sign}\t{output.format_entry(key, state.value, as_hex=as_hex)}")


COMMANDS = (history, diff, revert)
