"""Parses the text syntax of `vaultdb txn`.

    if missing fills/8812           every `if` must hold
    then                            optional
      put fills/8812 100
      incr positions/AAPL 100 --max 300
    else
      get positions/AAPL

Lines are split into words as in a shell, so quotes protect spaces. Each operation has the syntax of the command of the
same name.
"""

from __future__ import annotations

import shlex
from typing import Any, NamedTuple

import click

from vaultdb import decimals
from vaultdb.cli import output
from vaultdb.cli.console import DataCommand
from vaultdb.cli.data.keys import amount, given_bounds
from vaultdb.cli.durations import Duration
from vaultdb.client._core.requests import Comparison, KeyRange, Operation, RangeState, key_of
from vaultdb.client.expressions import Key
from vaultdb.errors import VaultError

RELATIONS = ("=", "!=", "<", ">", "<=", ">=")


class ParsedTxn(NamedTuple):
    compare: list[Comparison]
    then: list[Operation]
    otherwise: list[Operation]


def parse(text: str) -> ParsedTxn:
    """Parse a transaction. Raises UsageError with the number of the invalid line."""
    transaction = ParsedTxn([], [], [])
    actions = transaction.then
    for number, line in enumerate(text.splitlines(), 1):
        try:
            words = [] if line.lstrip().startswith("#") else shlex.split(line)
            if words and words[0] in ("then", "else"):
                actions = transaction.then if words[0] == "then" else transaction.otherwise
                del words[0]
            if not words:
                continue
            if words[0] == "if":
                if transaction.then or transaction.otherwise:
                    raise click.UsageError(
                        "all `if` conditions must come before the first operation of the transaction"
                    )
                transaction.compare.append(_comparison(words[1:]))
            else:
                actions.append(_action(words))
        except (VaultError, ValueError, click.ClickException) as error:
            reason = error.format_message() if isinstance(error, click.ClickException) else error
            raise click.UsageError(f"line {number}, {line.strip()!r}: {reason}") from error
    if not (transaction.then or transaction.otherwise):
        raise click.UsageError("a transaction needs at least one operation: put, del, get, incr, append or last")
    return transaction


def _comparison(words: list[str]) -> Comparison:
    match words:
        case ["missing" | "exists" as what, name]:
            return Key(name).missing if what == "missing" else Key(name).exists
        case ["unchanged", *arguments]:
            comparison: Comparison = _unchanged.main(arguments, "unchanged", standalone_mode=False)
            return comparison
        case ["revision", name, relation, operand] if operand.isdecimal():
            return make_comparison(name, "revision", relation, int(operand))
        case ["value", name, "<" | ">" | "<=" | ">=" as relation, operand] if (
            decimals.parse(_bytes(operand)) is not None
        ):
            return make_comparison(name, "number", relation, operand)
        case ["value", name, relation, operand]:
            return make_comparison(name, "value", relation, _bytes(operand))
    raise click.UsageError(
        "a comparison must be `if missing KEY`, `if exists KEY`, `if revision KEY = NUMBER`, `if value KEY = TEXT`"
        " or `if unchanged PREFIX --count N --since REVISION`"
    )


@click.command(cls=DataCommand, add_help_option=False)
@click.argument("prefix")
@click.option("--start", default="")
@click.option("--end", default="")
@click.option("--count", type=click.IntRange(0), required=True)
@click.option("--since", type=click.IntRange(0), required=True)
def _unchanged(prefix: str, start: str, end: str, count: int, since: int) -> Comparison:
    span = KeyRange(*(bound and key_of(bound) for bound in (prefix, start, end)))
    return Comparison(prefix, "range", "=", RangeState(span, count, since))


def make_comparison(name: str, what: str, relation: str, operand: int | bytes | str) -> Comparison:
    """Validate the key and the relation, and return the comparison. Raises BadRequest or UsageError."""
    if relation not in RELATIONS:
        raise click.UsageError(f"unknown comparison operator {relation!r}; use one of {' '.join(RELATIONS)}")
    return Comparison(key_of(name), what, relation, operand)


def _bytes(text: str) -> bytes:
    return text.encode(errors="surrogateescape")


def _action(words: list[str]) -> Operation:
    command = _ACTIONS.get(words[0])
    if command is None:
        raise click.UsageError(f"unknown operation {words[0]!r}; use one of {', '.join(_ACTIONS)}")
    action: Operation = command.main(words[1:], words[0], standalone_mode=False)
    return action


@click.command(cls=DataCommand, add_help_option=False)
@click.argument("key")
@click.argument("value")
@click.option("--ttl", type=Duration())
@click.option("--hex", "is_hex", is_flag=True)
def _put(key: str, value: str, ttl: float | None, is_hex: bool) -> Operation:
    given = _bytes(value)
    return Key(key).put(output.from_hex(given) if is_hex else given, ttl_s=ttl)


@click.command(cls=DataCommand, add_help_option=False)
@click.argument("key")
def _delete(key: str) -> Operation:
    return Key(key).delete()


@click.command(cls=DataCommand, add_help_option=False)
@click.argument("key")
def _get(key: str) -> Operation:
    return Key(key).get()


@click.command(cls=DataCommand, add_help_option=False)
@click.argument("key")
@click.argument("by", type=amount, default=1)
@click.option("--min", "low", type=amount, metavar="N")
@click.option("--max", "high", type=amount, metavar="N")
def _increment(key: str, by: Any, low: Any, high: Any) -> Operation:
    return Key(key).increment(by, **given_bounds(low, high))


@click.command(cls=DataCommand, add_help_option=False)
@click.argument("prefix")
@click.argument("value")
@click.option("--ttl", type=Duration())
@click.option("--hex", "is_hex", is_flag=True)
def _append(prefix: str, value: str, ttl: float | None, is_hex: bool) -> Operation:
    given = _bytes(value)
    return Key(prefix).append(output.from_hex(given) if is_hex else given, ttl_s=ttl)


@click.command(cls=DataCommand, add_help_option=False)
@click.argument("prefix")
def _last(prefix: str) -> Operation:
    return Key(prefix).last_number()


_ACTIONS = {"put": _put, "del": _delete, "get": _get, "incr": _increment, "append": _append, "last": _last}
