"""How commands speak and end: with one sentence and an exit status, never with a traceback."""

from __future__ import annotations

import contextlib
import os
import re
import signal
import sys
from collections.abc import Callable, Iterator
from types import FrameType
from typing import Any

import click

from vaultdb.errors import ConfigInvalid, VaultError

EXIT_USAGE = 2
"""Also click's, for options and arguments that it refuses."""
EXIT_INTERRUPTED = 128 + signal.SIGINT
_SUMMARY_LENGTH_MAX = 1_000
_PASSWORD = re.compile(r"(://[^\s:/@]*:)\S+@")
_NEGATIVE = re.compile(r"-([\d.,]*\d(e[-+]?\d+)?|inf|infinity|nan)", re.IGNORECASE)


def exit_immediately(_number: int, _frame: FrameType | None) -> None:
    """Where Ctrl-C finds nothing to clean up."""
    os._exit(EXIT_INTERRUPTED)


@contextlib.contextmanager
def sigint_handler(handler: Callable[[int, FrameType | None], None]) -> Iterator[None]:
    """Let `handler` have Ctrl-C for a while, unless it is ignored, as under nohup or in the background of a script."""
    previous = signal.getsignal(signal.SIGINT)
    if previous == signal.SIG_IGN:
        yield
        return
    signal.signal(signal.SIGINT, handler)
    try:
        yield
    finally:
        signal.signal(signal.SIGINT, previous)


@contextlib.contextmanager
def exit_on_termination() -> Iterator[None]:
    """SIGTERM and SIGHUP end the block as an error does, so that it removes what it has begun. Under nohup SIGHUP stays
    ignored.
    """
    previous = {number: signal.getsignal(number) for number in (signal.SIGTERM, signal.SIGHUP)}
    taken = [number for number, handler in previous.items() if handler != signal.SIG_IGN]

    def stop(number: int, _frame: FrameType | None) -> None:
        for one in taken:
            signal.signal(one, signal.SIG_IGN)  # a second one does not break off the cleaning
        sys.exit(128 + number)

    for number in taken:
        signal.signal(number, stop)
    try:
        yield
    finally:
        for number in taken:
            signal.signal(number, previous[number])


def _without_passwords(message: str) -> str:
    """The message with *** in place of the password of each URL in it."""
    return _PASSWORD.sub(r"\1***@", message)


@contextlib.contextmanager
def report_errors() -> Iterator[None]:
    """Errors become one sentence on standard error and an exit status: 2 for the configuration, 1 for the rest; Ctrl-C
    becomes 130 and no sentence.
    """
    try:
        with sigint_handler(signal.default_int_handler):
            yield
    except KeyboardInterrupt:
        sys.exit(EXIT_INTERRUPTED)
    except click.UsageError as error:  # It may quote any argument.
        if _PASSWORD.search(message := error.format_message()):
            raise click.UsageError(_without_passwords(message), error.ctx) from None
        raise
    except ConfigInvalid as error:
        click.echo(f"Error: {_without_passwords(str(error))}", err=True)
        sys.exit(EXIT_USAGE)
    except VaultError as error:
        click.echo(f"Error: {_without_passwords(str(error))}", err=True)
        sys.exit(1)
    except BrokenPipeError:  # of standard output: nobody reads
        raise
    except OSError as error:
        click.echo(f"Error: {error.filename}: {error.strerror}" if error.filename else f"Error: {error}", err=True)
        sys.exit(1)


class DescribedGroup(click.Group):
    """A click group that lists its commands with the whole first sentence of each; click cuts it."""

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:  # noqa: ARG002
        rows = [(name, one.get_short_help_str(_SUMMARY_LENGTH_MAX)) for name, one in sorted(self.commands.items())]
        with formatter.section("Commands"):
            formatter.write_dl(rows)


class ErrorReportingGroup(click.Group):
    """A click group whose commands end with one sentence instead of a traceback."""

    def invoke(self, ctx: click.Context) -> Any:
        with report_errors():
            return super().invoke(ctx)


class DataCommand(click.Command):
    """One whose arguments are anybody's keys and values: a number below zero is one too, and no option."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        ctx.ignore_unknown_options = any(_NEGATIVE.fullmatch(one) for one in args)
        try:
            return super().parse_args(ctx, args)
        except click.NoSuchOption as error:
            message = f"{error.format_message()} If a key or value starts with -, put -- before it, after all options."
            raise click.UsageError(message, ctx) from error


def echo_if_possible(message: str) -> None:
    """A cluster does not end because its launcher's output goes to a full disk or to a reader that is gone."""
    with contextlib.suppress(OSError):
        click.echo(message)
