"""Records and compares the command-line interface: the parameters of each command, and the results of running it."""

from __future__ import annotations

import contextlib
import io
import json
import tempfile
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import click
from click.testing import CliRunner

from bench.harness.cluster import LocalCluster
from tests.patient import PatientCluster
from tests.released.command_runs import RUNS, STDIN, WITH_TOKENS
from tests.released.documents import Document, differences, filled, in_the_end, shape_of, without_differences
from vaultdb.cli import Setting, cli
from vaultdb.errors import ExitCode
from vaultdb.net import tokens

_WORD = "1"
"""A value that is valid for any option that accepts arbitrary text or numbers."""

DATA_COMMANDS = ("append", "del", "diff", "get", "incr", "put", "revert", "scan", "txn", "watch")
"""The commands whose entire output is meant to be machine-readable. The same applies to `export -`."""


@contextlib.contextmanager
def with_tokens() -> Iterator[LocalCluster]:
    directory = Path(tempfile.mkdtemp(prefix="vdb"))
    token, file = tokens.generate(), directory / "root.token"
    settings = {"tokens": "true", "root_token_sha256": tokens.digest_of(token), "token_file": str(file)}
    cluster = PatientCluster(1, directory=directory, settings={f"security.{name}": v for name, v in settings.items()})
    with tokens.new_file(file) as kept:
        kept.write(token)
    with cluster:
        yield cluster


CLUSTERS: dict[str, tuple[Callable[[], contextlib.AbstractContextManager[LocalCluster]], list[list[str]]]] = {
    "runs": (partial(PatientCluster, 1), RUNS),
    "runs with tokens": (with_tokens, WITH_TOKENS),
}
"""The cluster factory and the command lines for each section of a recording, by section name."""


def run(arguments: list[str], places: dict[str, str]) -> Document:
    """Run a command, and return its exit status and machine-readable output. If the output consists of JSON rows of
    several kinds, keep only the longest row of each kind.
    """
    line = filled(arguments, places)
    given = line.pop() if STDIN in line else None
    done = CliRunner().invoke(cli, [word for word in line if word != STDIN], input=given, obj=Setting())
    result: Document = {"arguments": arguments, "exit": done.exit_code}
    is_data = arguments[0] in DATA_COMMANDS or arguments[:2] == ["export", "-"]
    if "--json" not in arguments:
        return result | ({"output": done.stdout} if is_data else {})
    if is_data or arguments[0] in ("history", "retention"):
        return result | {"lines": [json.loads(line) for line in done.stdout.splitlines()]}
    with contextlib.suppress(ValueError):
        return result | {"json": json.loads(done.stdout)}
    lines = sorted(done.stdout.splitlines(), key=len)
    return result | {"rows": {row["row"]: row for row in map(json.loads, lines)}}


def exit_codes() -> dict[str, int]:
    """Return the exit codes of `vaultdb node`, which service managers rely on."""
    return {code.name: int(code) for code in ExitCode}


def recorded_run(arguments: list[str], places: dict[str, str]) -> Document:
    result = run(arguments, places)
    shapes = {name: shape_of(result[name]) for name in ("json", "rows") if name in result}
    recorded: Document = without_differences(result)
    return recorded | shapes


def run_faults(recorded: list[Document], places: dict[str, str]) -> Iterator[str]:
    """Repeat the recorded runs, and yield a message for each difference in their results."""
    for one in recorded:
        check = partial(_run_faults, one, places)
        yield from in_the_end(check) if one["arguments"][0] in ("status", "health", "doctor") else check()


def _run_faults(recorded: Document, places: dict[str, str]) -> list[str]:
    arguments = recorded["arguments"]
    return [f"{' '.join(arguments)}: {message}" for message in differences(recorded, run(arguments, places))]


# The parameters of each command.


def commands_of(group: click.Group) -> dict[str, click.Command]:
    context = click.Context(group)
    found = {name: group.get_command(context, name) for name in group.list_commands(context)}
    return {name: command for name, command in found.items() if command is not None}


def usage(group: click.Group = cli) -> Document:
    """Return the arguments and options of each command, with valid sample values, by command name."""
    found: Document = {}
    for name, command in sorted(commands_of(group).items()):
        if isinstance(command, click.Group):
            found[name] = {"commands": usage(command)}
            continue
        arguments = [one for one in command.params if isinstance(one, click.Argument)]
        options = [one for one in command.params if isinstance(one, click.Option)]
        found[name] = {
            "arguments": [_values(one)[0] for one in arguments if one.required],
            "optional": [_values(one) for one in arguments if not one.required],
            "needed": [word for one in options if one.required for word in (one.opts[0], _values(one)[0])],
            "options": {spelling: _values(one) for one in options for spelling in one.opts},
            "defaults": {one.opts[0]: one.default for one in options if type(one.default) is int},
            "repeatable": [one.opts[0] for one in options if one.multiple],
        }
    return found


def _values(parameter: click.Parameter) -> list[str]:
    """Return some valid values for the parameter, or none if it is a flag."""
    if isinstance(parameter, click.Option) and parameter.is_flag:
        return []
    kind = parameter.type
    if "DURATION" in (parameter.metavar, kind.name.upper()):
        return ["1d"]
    if isinstance(kind, click.Choice):
        return [str(choice) for choice in kind.choices]
    if isinstance(kind, click.IntRange):
        return [str(limit) for limit in (kind.min, kind.max) if limit is not None]
    return [_WORD]


def usage_faults(recorded: Document, group: click.Group = cli) -> Iterator[str]:
    """Yield a message for each recorded command or usage that is now rejected, and for each changed default."""
    commands = commands_of(group)
    for name, was in recorded.items():
        command = commands.get(name)
        if command is None:
            yield f"there is no command {name} any more"
        elif "commands" in was:
            assert isinstance(command, click.Group), f"{name} has no commands of its own any more"
            yield from usage_faults(was["commands"], command)
        else:
            for line in _lines(was):
                if (message := _refusal(command, line)) is not None:
                    yield f"{name} {' '.join(line)}: {message}"
            defaults = {one.opts[0]: one.default for one in command.params if isinstance(one, click.Option)}
            for option, value in was["defaults"].items():
                if defaults.get(option) != value:
                    yield f"{name}: the default of {option} is {defaults.get(option)}, and was {value}"


def _lines(was: Document) -> Iterator[list[str]]:
    """Yield command lines that were valid according to the recorded usage."""
    arguments: list[str] = [*was.get("needed", []), *was["arguments"]]
    yield arguments
    for place, values in enumerate(was["optional"]):
        before = [earlier[0] for earlier in was["optional"][:place]]
        yield from ([*arguments, *before, value] for value in values)
    for option, values in was["options"].items():
        yield from ([*arguments, option, value] for value in values)
        if not values:
            yield [*arguments, option]
    for option in was["repeatable"]:
        yield [*arguments, *[option, was["options"][option][0]] * 2]


def _refusal(command: click.Command, line: list[str]) -> str | None:
    """Parse the command line without executing it. Return the error message, or None if it is valid."""
    try:
        with contextlib.redirect_stdout(io.StringIO()):
            command.make_context(command.name, list(line), obj=Setting(Path("none.toml")))
    except click.exceptions.Exit:  # --help
        return None
    except click.ClickException as error:
        return error.format_message()
    return None


def left_out(group: click.Group = cli, *before: str) -> Iterator[str]:
    """Yield the commands that appear in neither RUNS nor WITH_TOKENS."""
    for name, command in commands_of(group).items():
        if isinstance(command, click.Group):
            yield from left_out(command, *before, name)
        elif not any(tuple(one[: len(before) + 1]) == (*before, name) for one in (*RUNS, *WITH_TOKENS)):
            yield " ".join((*before, name))


def places_of(cluster: LocalCluster) -> dict[str, str]:
    return {
        "config": str(cluster.config_path),
        "data": str(cluster.directory),
        "native": str(cluster.ports(0)["native"]),
    }
