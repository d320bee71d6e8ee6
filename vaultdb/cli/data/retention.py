"""The `retention` commands, which control how much history is kept."""

from __future__ import annotations

import json
from dataclasses import asdict
from typing import TYPE_CHECKING

import click

from vaultdb.cli import durations
from vaultdb.cli.connection import data_command
from vaultdb.cli.console import DataCommand, DescribedGroup
from vaultdb.cli.data.keys import AS_JSON
from vaultdb.cli.output import format_field

if TYPE_CHECKING:
    from vaultdb.client.blocking import Client


@click.group("retention", cls=DescribedGroup)
def retention() -> None:
    """Set, list and remove the rules for how long history is kept."""


@retention.command("set", cls=DataCommand)
@data_command
@click.argument("prefix")
@click.option("--all", "everything", is_flag=True, help="Keep all changes.")
@click.option("--age", metavar="DURATION", help="Keep changes for this long (30m, 2h, 1d).")
@click.option("--count", type=click.IntRange(1), metavar="N", help="Keep the last N changes of each key.")
def set_rule(client: Client[bytes], prefix: str, everything: bool, age: str | None, count: int | None) -> None:
    """Retain future changes to keys that start with PREFIX ('' for all keys).

    With --age and --count, a change must be within both limits to be kept. The rule with the longest prefix applies.
    """
    if everything == (age is not None or count is not None):
        raise click.UsageError("Specify either --all, or at least one of --age and --count.")
    age_s = None if age is None else durations.Duration(None).convert(age, None, None)
    client.set_retention(prefix, age_s=age_s, count=count)
    period = f"for {durations.format_duration(age_s)}" if age_s else "indefinitely"
    limit = f", up to the last {count} per key" if count else ""
    click.echo(f"Future changes to {_describe_prefix(prefix)} will be retained {period}{limit}.")


@retention.command("list", cls=DataCommand)
@data_command
@AS_JSON
def list_rules(client: Client[bytes], as_json: bool) -> None:
    """List each rule's prefix and limits, separated by a tab."""
    rules = client.retention()
    for rule in rules:
        click.echo(
            json.dumps(asdict(rule))
            if as_json
            else f"{format_field(rule.prefix.encode())}\t{_describe_rule(rule.age_s, rule.count)}"
        )
    if not rules:
        click.echo("There are no retention rules.", err=True)


@retention.command("remove", cls=DataCommand)
@data_command
@click.argument("prefix")
def remove(client: Client[bytes], prefix: str) -> None:
    """Remove the rule for PREFIX, and discard the history that only this rule retained."""
    client.remove_retention(prefix)
    click.echo(f"Removed the rule for {_describe_prefix(prefix)}.")


def _describe_prefix(prefix: str) -> str:
    return json.dumps(prefix, ensure_ascii=False) if prefix else "every key"


def _describe_rule(age_s: float | None, count: int | None) -> str:
    limits = [f"those of {durations.format_duration(age_s)}"] if age_s else []
    limits += [f"the last {count} of each key"] if count else []
    return ", at most ".join(limits) or "all"


COMMANDS = (retention,)
