"""The commands `log dump` and `log verify`, which inspect a write-ahead log."""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Iterator
from pathlib import Path

import click

from vaultdb.cli.console import DescribedGroup, advise
from vaultdb.cli.paths import PATH
from vaultdb.errors import NotFound
from vaultdb.maintenance import loginspect

LOG_DIRECTORY = click.argument("directory", metavar="DIR", type=PATH)
"""A node's data directory, its log directory or one segment file."""


@contextlib.contextmanager
def not_found_is_usage() -> Iterator[None]:
    try:
        yield
    except NotFound as error:
        raise click.UsageError(str(error)) from error


@click.group("log", cls=DescribedGroup)
def log_tools() -> None:
    """Inspect a write-ahead log without changing it. The node can be running."""


@log_tools.command("dump")
@LOG_DIRECTORY
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object per line.")
def dump_log(directory: Path, as_json: bool) -> None:
    """Show all log segments and records in DIR, which can be a data directory, log directory or segment file."""
    with not_found_is_usage():
        for line in loginspect.dump(directory, as_json=as_json):
            click.echo(line)


@log_tools.command("verify")
@LOG_DIRECTORY
def verify_log(directory: Path) -> None:
    """Run a node's startup checks on the log in DIR. Exit status 1 if it is damaged."""
    with not_found_is_usage():
        verdict = loginspect.verify(directory)
    for message in verdict.messages:
        advise(message)
    sys.exit(0 if verdict.is_clean else 1)


COMMANDS = (log_tools,)
