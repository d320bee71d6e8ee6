"""The command `txn`."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Any

import click

from vaultdb.cli import output
from vaultdb.cli.connection import EXIT_NO, data_command
from vaultdb.cli.data import txn_json, txn_text
from vaultdb.cli.data.keys import printable
from vaultdb.client.values import Entry

if TYPE_CHECKING:
    from vaultdb.client.blocking import Client

_HINT = "Type one line for each step, such as `if missing KEY` or `put KEY VALUE`, then press Ctrl-D. See --help."


@click.command(context_settings={"max_content_width": 120})
@data_command
@click.argument("lines", metavar="[LINE]...", nargs=-1)
@click.option("--json", "as_json", is_flag=True, help="Print the JSON response of POST /txn.")
def txn(client: Client[bytes], lines: tuple[str, ...], as_json: bool) -> None:
    """Execute several operations atomically.

    Each LINE, or each line of standard input if there are none, is one of these:

    \b
      if missing KEY              every `if` must hold
      if exists KEY
      if revision KEY = NUMBER    or !=, <, <=, >, >=
      if value KEY = TEXT         <, <=, > and >= compare numerically if TEXT is a number
      if unchanged PREFIX         --count N --since REVISION [--start KEY] [--end KEY]
      put KEY VALUE               [--ttl SECONDS] [--hex]
      del KEY
      get KEY
      incr KEY [N]                [--min N] [--max N]
      append PREFIX VALUE         [--ttl SECONDS] [--hex]
      last PREFIX                 the last number of a tape
      else                        the lines after this run if an `if` does not hold

    The JSON of POST /txn is accepted too. The command prints a line for each operation that was executed: the key, and
    what the command of the same name prints. Exit status 3 if an `if` does not hold.
    """
    if not lines and sys.stdin.isatty():
        click.echo(_HINT, err=True)
    if lines and " " not in lines[0].strip():  # `vaultdb txn put a 1`
        raise click.UsageError("each line of the transaction must be in quotes, as in `vaultdb txn 'put KEY VALUE'`")
    text = "\n".join(lines) or sys.stdin.buffer.read().decode(errors="surrogateescape")
    read = txn_json.parse if text.lstrip().startswith("{") else txn_text.parse
    compare, then, otherwise = read(text)
    outcome = client.txn(*compare, then=then, otherwise=otherwise)
    done = then if outcome.succeeded else otherwise
    if as_json:
        output.print_json(txn_json.document(done, outcome))
    else:
        for action, result in zip(done, outcome.results, strict=True):
            click.echo(output.format_entry(action.key, _result_bytes(result)))
    if not outcome.succeeded:
        sys.exit(EXIT_NO)


def _result_bytes(result: Any) -> bytes | None:
    return result.value if isinstance(result, Entry) else str(printable(result)).encode()


COMMANDS = (txn,)
