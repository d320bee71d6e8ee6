"""Error and signal handling for commands. A failure ends with a short message and an exit status, never with a
traceback.
"""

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
from vaultdb.runtime.command_line import spell

EXIT_USAGE = 2
"""The exit status for an invalid configuration. click uses the same for invalid options and arguments."""
EXIT_INTERRUPTED = 128 + signal.SIGINT
_SUMMARY_LENGTH_MAX = 1_000
_PASSWORD = re.compile(r"(://[^\s:/@]*:)\S+@")
_NEGATIVE = re.compile(r"-([\d.,]*\d(e[-+]?\d+)?|inf|infinity|nan)", re.IGNORECASE)


def advise(message: str, *, err: bool = False) -> None:
    """Print a message that may suggest a `vaultdb` command, which is spelled as this user has to type it."""
    click.echo(spell(message), err=err)


def warn(message: str) -> None:
    advise(f"Warning: {message}", err=True)


def exit_immediately(_number: int, _frame: FrameType | None) -> None:
    """Exit without cleanup. This is the SIGINT handler while there is nothing to clean up."""
    os._exit(EXIT_INTERRUPTED)


@contextlib.contextmanager
def sigint_handler(handler: Callable[[int, FrameType | None], None]) -> Iterator[None]:
    """Install `handler` for SIGINT within the block, unless SIGINT is ignored, as under nohup or in a background
    job.
    """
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
def exit_on_termination(exit_with: Callable[[int], None] = sys.exit) -> Iterator[None]:
    """Turn SIGTERM and SIGHUP into SystemExit within the block, so that it can clean up. A signal that is ignored, as
    under nohup, stays ignored.
    """
    previous = {number: signal.getsignal(number) for number in (signal.SIGTERM, signal.SIGHUP)}
    taken = [number for number, handler in previous.items() if handler != signal.SIG_IGN]

    def stop(number: int, _frame: FrameType | None) -> None:
        for one in taken:
            signal.signal(one, signal.SIG_IGN)  # a second signal must not interrupt the cleanup
        exit_with(128 + number)

    for number in taken:
        signal.signal(number, stop)
    try:
        yield
    finally:
        for number in taken:
            signal.signal(number, previous[number])


def _without_passwords(message: str) -> str:
    """Replace the password of each URL in the message with ***."""
    return _PASSWORD.sub(r"\1***@", message)


def missing_module(error: ImportError) -> str:
    return f"{sys.executable} was built without the module {error.name}; use a Python that has it"


@contextlib.contextmanager
def report_errors() -> Iterator[None]:
    """Turn errors into a message on standard error and an exit status: 2 for an invalid configuration, and 1 otherwise.
    Ctrl-C exits silently with 130.
    """
    try:
        with sigint_handler(signal.default_int_handler):
            yield
    except KeyboardInterrupt:
        sys.exit(EXIT_INTERRUPTED)
    except click.UsageError as error:  # It may quote any argument.
        if (message := spell(_without_passwords(error.format_message()))) != error.format_message():
            raise click.UsageError(message, error.ctx) from None
        raise
    except ConfigInvalid as error:
        advise(f"Error: {_without_passwords(str(error))}", err=True)
        sys.exit(EXIT_USAGE)
    except VaultError as error:
        advise(f"Error: {_without_passwords(str(error))}", err=True)
        sys.exit(1)
    except ModuleNotFoundError as error:
        if error.name not in sys.stdlib_module_names:
            raise
        raise click.ClickException(missing_module(error)) from error
    except BrokenPipeError:  # the reader of standard output is gone
        raise
    except OSError as error:
        click.echo(f"Error: {error.filename}: {error.strerror}" if error.filename else f"Error: {error}", err=True)
        sys.exit(1)


class DescribedGroup(click.Group):
    """A click group whose help lists the whole first sentence of each command, which click would truncate."""

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:  # noqa: ARG002
        rows = [(name, one.get_short_help_str(_SUMMARY_LENGTH_MAX)) for name, one in sorted(self.commands.items())]
        with formatter.section("Commands"):
            formatter.write_dl(rows)


class DefaultCommandGroup(DescribedGroup):
    """A click group that runs the command `default` if the first argument names no command."""

    def __init__(self, *args: Any, default: str, **options: Any) -> None:
        super().__init__(*args, **options)
        self._default = default

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if args and args[0] not in self.commands and args[0] not in ctx.help_option_names:
            args = [self._default, *args]
        return super().parse_args(ctx, args)


class ErrorReportingGroup(click.Group):
    """A click group that reports the errors of its commands with a message instead of a traceback."""

    def invoke(self, ctx: click.Context) -> Any:
        with report_errors():
            return super().invoke(ctx)


class DataCommand(click.Command):
    """A command whose arguments are arbitrary keys and values. It parses a negative number as an argument rather than
    an option.
    """

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        ctx.ignore_unknown_options = any(_NEGATIVE.fullmatch(one) for one in args)
        ctx.allow_extra_args = True  # They are rejected below, with a hint.
        try:
            extra = super().parse_args(ctx, args)
        except click.NoSuchOption as error:
            message = f"{error.format_message()} If a key or value starts with -, put -- before it, after all options."
            raise click.UsageError(message, ctx) from error
        if extra and not ctx.resilient_parsing:
            ctx.fail(f"Got an unexpected extra argument ({extra[0]}). If a key or value contains spaces, quote it.")
        return extra


def echo_if_possible(message: str) -> None:
    """Print a message and ignore I/O errors, so that a full disk or a closed pipe does not stop the launcher."""
    with contextlib.suppress(OSError):
        advise(message)
