"""Commands for earlier revisions: history, diff, revert."""

from __future__ import annotations

import shlex
from datetime import datetime
from typing import TYPE_CHECKING

import click

from vaultdb.cli import completion, output
from vaultdb.cli.connection import data_command, given_connection
from vaultdb.cli.console import DataCommand, advise, exit_on_termination
from vaultdb.cli.data.keys import AS_HEX, AS_JSON, PREFIX, is_interactive
from vaultdb.cli.moments import MOMENT, RANGE_END
from vaultdb.cli.paths import ARCHIVE, TIMELINE
from vaultdb.errors import PreconditionFailed

if TYPE_CHECKING:
    from vaultdb.client.blocking import Client
    from vaultdb.client.changes import ChangeIterator
    from vaultdb.client.values import Change, Entry, Purge, RevertPreview, Version


@click.command(cls=DataCommand)
@data_command
@click.argument("words", metavar="[[purge] KEY]", nargs=-1, shell_complete=completion.complete_keys)
@click.option(
    "--prefix",
    metavar="TEXT",
    shell_complete=completion.complete_keys,
    help="List the changes of all keys that start with TEXT.",
)
@click.option(
    "--from", "first", type=MOMENT, metavar="REVISION|TIME", help="With --prefix: start at this revision or time."
)
@click.option(
    "--to",
    "last",
    type=RANGE_END,
    metavar="REVISION|TIME",
    help="With --prefix: end at this revision or time. A date includes that whole day.",
)
@click.option("--limit", type=click.IntRange(1), metavar="N", help="Show at most N changes.")
@click.option("--csv", "as_csv", is_flag=True, help="With --prefix: write CSV.")
@AS_JSON
@AS_HEX
def history(
    client: Client[bytes], words: tuple[str, ...], prefix: str | None, first: int | datetime | None,
    last: int | datetime | None, limit: int | None, as_csv: bool, as_json: bool, as_hex: bool,
) -> None:  # fmt: skip
    """Show the history of KEY (newest first) or of a prefix (oldest first).

    With purge, erase all earlier values of KEY instead, such as a secret that was written by mistake. The current value
    stays.

    Each line has the revision, the local time, the kind of change, with --prefix the key, and the value, separated by
    tabs. The time is - if it was not recorded. The kind includes the name of the token used for the write, if any, and
    the cause of an automatic deletion. If earlier values of KEY were purged, the last lines say when and by whom.
    """
    output.check_output_options(as_json=as_json, as_hex=as_hex)
    if as_csv and (as_json or as_hex):
        raise click.UsageError("--csv cannot be combined with --json or --hex.")
    if prefix is not None and not words:
        changes = client.changes(prefix, from_revision=first, to_revision=last, limit=limit)
        _show_changes(changes, as_csv=as_csv, as_json=as_json, as_hex=as_hex)
    elif prefix is not None or not words or words[:-1] not in ((), ("purge",)):
        raise click.UsageError(
            f"{'Too many arguments' if words else 'Missing argument'}."
            " Use `vaultdb history KEY`, `vaultdb history --prefix TEXT` or `vaultdb history purge KEY`."
        )
    elif as_csv or first is not None or last is not None:
        raise click.UsageError("--from, --to and --csv require --prefix.")
    elif len(words) == 1:
        _show_key_history(client, words[0], limit, as_json=as_json, as_hex=as_hex)
    else:
        client.purge(words[1])
        click.echo(
            f"Erased the earlier values of {words[1]}. Copies may remain on the disks: see docs/developing/history.md."
        )


def _show_key_history(client: Client[bytes], key: str, limit: int | None, *, as_json: bool, as_hex: bool) -> None:
    changes = client.history(key, limit=limit)
    if not changes and not changes.purges:
        hint = f"For all keys that start with it, use `vaultdb history --prefix {shlex.quote(key)}`."
        advise(f"No changes found for this key. {hint}", err=True)
    for change in changes:
        _show_change(key, change, with_key=False, as_json=as_json, as_hex=as_hex)
    if len(changes) != limit:
        for purge in changes.purges:
            _show_purge(key, purge, as_json=as_json)


def _show_changes(changes: ChangeIterator[bytes], *, as_csv: bool, as_json: bool, as_hex: bool) -> None:
    count = changes.write_csv(_StandardOutput()) if as_csv else 0
    for change in changes:
        _show_change(change.key, change, is_purged=change.purged, with_key=True, as_json=as_json, as_hex=as_hex)
        count += 1
    if not count:
        click.echo("No changes found.", err=True)
    if changes.missing_before is not None:
        click.echo(
            f"Changes before revision {changes.missing_before} may be missing, because older history has been"
            " discarded.",
            err=True,
        )


class _StandardOutput:
    """Writes lines of CSV in UTF-8, whatever the locale is."""

    def write(self, line: str) -> None:
        output.print_bytes((line.removesuffix("\r\n") + "\n" if output.is_terminal() else line).encode())


def _show_change(
    key: str,
    change: Version[bytes] | Change[bytes],
    *,
    is_purged: bool = False,
    with_key: bool,
    as_json: bool,
    as_hex: bool,
) -> None:
    value, by, cause = change.value, change.by, change.cause
    if as_json:
        time = change.time and _local(change.time)
        fields = {"time": time, "by": by, "cause": cause, "deleted": change.deleted, "purged": is_purged}
        given = {name: one for name, one in fields.items() if one}
        output.print_json(output.document(key, value, revision=change.revision, **given))
        return
    origin = (f" by {by}" if by else "") + (f" ({cause.replace('_', ' ')})" if cause else "")
    kind = "deleted" if change.deleted else "purged" if is_purged else "put"
    cells = [str(change.revision), _local(change.time), kind + origin]
    if with_key:
        cells.append(output.format_entry(key, None))
    if value is not None:
        cells.append(value.hex() if as_hex else output.format_field(value))
    click.echo("\t".join(cells))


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
@click.option(
    "--from", "begin", type=MOMENT, required=True, metavar="REVISION|TIME", help="The earlier revision or time."
)
@click.option("--to", "until", type=MOMENT, metavar="REVISION|TIME", help="The later revision or time; default: now.")
@AS_JSON
@AS_HEX
def diff(
    client: Client[bytes],
    prefix: str | None,
    begin: int | datetime,
    until: int | datetime | None,
    as_json: bool,
    as_hex: bool,
) -> None:
    """Show the keys that differ between two revisions.

    PREFIX selects the keys that start with it; the default is all keys. A line with - has a key and its earlier value,
    a line with + its later one, and a line with ? a key whose earlier value is no longer kept.
    """
    output.check_output_options(as_json=as_json, as_hex=as_hex)
    for one in client.diff(prefix, from_revision=begin, to_revision=until):
        if as_json:
            states = {"before": _document(one.before), "after": _document(one.after)}
            output.print_json(output.document(one.key, None, **states))
        else:
            _print_difference(one.key, one.before, one.after, as_hex=as_hex)


@click.command(cls=DataCommand)
@data_command
@click.argument("prefix")
@click.option(
    "--to", "moment", type=MOMENT, required=True, metavar="REVISION|TIME", help="Revision or time to revert to."
)
@click.option("--archive", type=ARCHIVE, metavar="ARCHIVE", help="Read the earlier values from an archive.")
@TIMELINE
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
def revert(
    client: Client[bytes], prefix: str, moment: int | datetime, archive: str | None, timeline: str | None, yes: bool
) -> None:
    """Restore the keys that start with PREFIX to an earlier revision.

    The changes are shown first, as by `diff`, with a warning for each key that had a ttl or a lease. If one of the keys
    has changed since then, nothing happens, and the exit status is 3.

    Up to 5,000 keys and 4 MiB are restored atomically. More are restored in steps, after a warning. A key that has
    changed then stops the revert at its step.
    """
    if not prefix:
        raise click.UsageError("PREFIX must not be empty, because that would revert every key.")
    if archive is not None:
        from vaultdb.cli.transfer import archived

        connection = given_connection(click.get_current_context())
        preview = archived.preview_revert(client, *connection, archive, timeline, moment, prefix)
    elif timeline is not None:
        raise click.UsageError("--timeline requires --archive.")
    else:
        preview = client.preview_revert(prefix, to=moment)
    if not preview.differences:
        click.echo("Nothing to do: the keys already have those values.", err=True)
        return
    for one in preview.differences:
        _print_difference(one.key, one.after, one.before)
    for key in preview.had_ttl:
        click.echo(f"Warning: {key!r} had a ttl or a lease. Once restored, it will never expire.", err=True)
    if len(steps := preview.steps()) > 1:
        click.echo(
            f"Warning: this revert is not atomic. It takes {len(steps)} writes, and clients can see the intermediate"
            " states.",
            err=True,
        )
    if not yes:
        if not is_interactive():
            raise click.UsageError(
                "cannot ask for confirmation, because standard input is not a terminal; use --yes to revert the keys"
            )
        click.confirm(f"Change {len(preview.differences)} keys?", abort=True)
    click.echo(client.revert(preview) if len(steps) == 1 else _revert_in_steps(client, steps))


def _revert_in_steps(client: Client[bytes], steps: list[RevertPreview[bytes]]) -> int | None:
    """Apply the parts of a large revert in order, each as one atomic write, and return the last revision. If a part
    fails, print how many keys were restored.
    """
    from vaultdb.maintenance import progress

    total, done, revision = sum(len(step.differences) for step in steps), 0, None
    try:
        with exit_on_termination(), progress.display("revert", total, "keys") as advance:
            for step in steps:
                revision = client.revert(step)
                done += len(step.differences)
                advance(len(step.differences))
    except PreconditionFailed as error:
        raise PreconditionFailed("the revert stopped, because one of its keys changed after the preview", 0) from error
    finally:
        if done < total:
            click.echo(f"Stopped after {done} of {total} keys. Run the command again for the rest.", err=True)
    return revision


def _document(state: Entry[bytes] | None) -> dict[str, object] | None:
    """Return the JSON for one side of a diff: None if the key did not exist, and {} if its state is no longer kept."""
    if state is None:
        return {}
    if state.value is None:
        return None
    fields = output.document("", state.value, revision=state.revision)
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
