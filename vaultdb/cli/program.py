"""The `vaultdb` program: a group of all commands, each of which is imported on demand."""

from __future__ import annotations

import sys
from importlib import import_module
from itertools import pairwise
from pathlib import Path

import click

from vaultdb import __version__
from vaultdb.cli.console import ErrorReportingGroup
from vaultdb.supervisor.open_files import raise_open_files_limit

SECTIONS: dict[str, dict[str, tuple[str, str]]] = {
    "Keys and values": {
        "get": ("data.keys", "Show the value or the elements of KEY."),
        "put": ("data.keys", "Set KEY to VALUE, and show the revision."),
        "del": ("data.keys", "Delete the given keys or, after confirmation, a key range."),
        "incr": ("data.keys", "Increment KEY by N (default 1), and show the result."),
        "scan": ("data.keys", "Show keys and their values as of a single revision."),
        "watch": ("data.keys", "Show changes to keys as they happen, until you press Ctrl-C."),
        "append": ("data.tapes", "Store VALUE as the next entry of the tape PREFIX, and show its number."),
        "consumers": ("data.tapes", "Show the position and lag of each consumer."),
        "trim": ("data.tapes", "Delete the consumed entries of the tape PREFIX."),
        "history": ("data.history", "Show the history of KEY (newest first) or of a prefix (oldest first)."),
        "retention": ("data.retention", "Set, list and remove the rules for how long history is kept."),
        "diff": ("data.history", "Show the keys that differ between two revisions."),
        "revert": ("data.history", "Restore the keys that start with PREFIX to an earlier revision."),
        "txn": ("data.txn", "Execute several operations atomically."),
        "import": ("transfer.files", "Import keys from CSV, Excel, JSON or a directory of files."),
        "export": ("transfer.files", "Export keys to CSV, JSON Lines or a directory of files."),
        "import-redis": ("transfer.redis_import", "Copy the keys of a Redis server or Redis Cluster."),
    },
    "A cluster on this machine": {
        "start": ("admin.local_cluster", "Start the cluster and the monitor."),
        "stop": ("admin.local_cluster", "Stop all nodes on this machine."),
        "restart": ("admin.local_cluster", "Restart a node, running or not."),
        "kill": ("admin.local_cluster", "Send SIGKILL to a node, or to one of its processes."),
        "demo": ("admin.local_cluster", "Replay real prices, and kill the leader along the way."),
    },
    "State of the cluster": {
        "status": ("admin.status", "Show nodes and processes."),
        "top": ("admin.top", "Show the busiest clients, keys and prefixes, and slow requests."),
        "health": ("admin.status", "Check whether the nodes on this machine are healthy."),
        "du": ("admin.space", "Show space usage under PREFIX, grouped by the next key segment."),
        "silence": (
            "admin.silences",
            "Silence alerts about NODE for DURATION (30m, 2h, 1d), or list the silences.",
        ),
        "doctor": ("admin.doctor", "Check that this machine meets the requirements for its nodes."),
        "logs": ("admin.status", "Show recent log lines from one node or all nodes."),
        "log-level": ("admin.status", "Change the log level of running nodes until they restart."),
        "bench": ("data.bench", "Measure the latency of the running cluster."),
    },
    "Production": {
        "config": ("admin.configuration", "Create configuration files, certificates and keys."),
        "node": ("admin.node", "Run one node in the foreground, for production use."),
        "monitor": ("admin.node", "Run the monitor in the foreground, for production use."),
        "token": ("admin.tokens", "Create, list, limit and revoke access tokens."),
        "role": ("admin.tokens", "Set, list, limit and delete roles."),
    },
    "Members": {
        "members": ("admin.members", "List the members of the cluster."),
        "add": ("admin.members", "Add a configured node to the cluster."),
        "promote": ("admin.members", "Promote a caught-up learner to a voter."),
        "spare": ("admin.members", "Let a learner replace an unreachable voter automatically."),
        "switchover": ("admin.members", "Make exactly the given nodes the voters, without downtime."),
        "remove": ("admin.members", "Remove a node from the cluster."),
        "transfer": ("admin.members", "Transfer leadership to NODE, or to the most suitable voter."),
        "cluster": ("admin.members", "Show or upgrade the cluster's format versions."),
    },
    "Backup and repair": {
        "backup": ("admin.backup", "Back up the running cluster, or check a backup."),
        "archive": ("admin.archive", "Create, list or delete continuous backups."),
        "restore": ("admin.restore", "Initialise a new cluster from a backup or an archive."),
        "rebuild": ("admin.backup", "Rebuild a node's data after a disk failure."),
        "recover": ("admin.recover", "Create a new cluster after permanently losing a majority of nodes."),
        "compact": ("admin.space", "Reclaim the space used by deleted keys, trimmed history and purged values."),
        "log": ("admin.wal", "Inspect a write-ahead log without changing it."),
    },
    "Your shell": {
        "completion": ("completion", "Print a shell completion script."),
    },
}
"""The commands by section of `vaultdb --help`. Each has its module below vaultdb.cli, and the first sentence of its
help.
"""
_MODULES = {name: module for section in SECTIONS.values() for name, (module, _) in section.items()}


_SYNONYMS = {"set": "put", "delete": "del", "rm": "del", "keys": "scan", "list": "scan", "ls": "scan"}
"""Command names from other stores and shells, and the command to suggest for each."""
_NEED_LINUX = ("start", "stop", "restart", "kill", "demo", "doctor", "node", "monitor", "restore", "rebuild", "recover")
"""The commands that run a node's processes or write its data, and therefore need Linux."""


def _check_system(command: str) -> None:
    if command in _NEED_LINUX and sys.platform != "linux":
        raise click.ClickException(
            f"`vaultdb {command}` needs Linux; use WSL or the container image (see docs/operating/containers.md)."
        )


class LazyGroup(ErrorReportingGroup):
    """A group that imports a command's module only when the command is used. Start-up time matters, because scripts run
    commands in loops.
    """

    def list_commands(self, ctx: click.Context) -> list[str]:  # noqa: ARG002
        return list(_MODULES)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:  # noqa: ARG002
        if cmd_name not in _MODULES:
            return None
        commands: tuple[click.Command, ...] = import_module(f"vaultdb.cli.{_MODULES[cmd_name]}").COMMANDS
        return next(command for command in commands if command.name == cmd_name)

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Supply the command if the arguments begin with an option: `node` with `-id`, and otherwise `start`."""
        if args and args[0].startswith("-") and args[0] not in (*ctx.help_option_names, "--version", "--"):
            words = [word for before, word in pairwise(args) if before not in ("-id", "--id", "--data", "--config")]
            if (command := next(filter(_MODULES.__contains__, words), None)) and not ctx.resilient_parsing:
                ctx.fail(f"Put options after the command, as in `{ctx.command_path} {command} {args[0]} ...`.")
            args = ["node" if {"-id", "--id"} & {word.partition("=")[0] for word in args} else "start", *args]
        return super().parse_args(ctx, args)

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        if args[0] not in _MODULES and not ctx.resilient_parsing and not args[0].startswith("-"):
            import difflib

            suggestion = _SYNONYMS.get(args[0]) or next(iter(difflib.get_close_matches(args[0], _MODULES, 1)), None)
            hint = f" Did you mean '{suggestion}'?" if suggestion else ""
            ctx.fail(f"No such command '{args[0]}'.{hint}")
        if not ctx.resilient_parsing:
            _check_system(args[0])
        return super().resolve_command(ctx, args)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:  # noqa: ARG002
        width = max(map(len, _MODULES))
        for title, commands in SECTIONS.items():
            with formatter.section(title):
                formatter.write_dl([(name.ljust(width), summary) for name, (_, summary) in commands.items()])


def _show_version(context: click.Context, _: click.Parameter, is_requested: bool) -> None:
    """Print the version, the commit, and whether the modules are compiled (packaging/compiled.py), and exit."""
    if not is_requested or context.resilient_parsing:
        return
    from vaultdb.cli.commit import commit

    is_compiled = any(Path(__file__).parents[1].glob("raft/node.*.so"))
    notes = ", ".join(filter(None, (commit(), "compiled" if is_compiled else "")))
    click.echo(f"VaultDB, version {__version__}{f' ({notes})' if notes else ''}")
    context.exit()


@click.group(cls=LazyGroup, invoke_without_command=True, context_settings={"help_option_names": ["-h", "--help"]})
@click.option(
    "--version", is_flag=True, is_eager=True, expose_value=False, callback=_show_version,
    help="Show the version and the commit, and exit.",
)  # fmt: skip
@click.pass_context
def cli(context: click.Context) -> None:
    """VaultDB, a distributed, strongly consistent key-value store. Without a command, this starts a local cluster.

    `-id NAME DIRECTORY` runs a single node, and is short for `node --id NAME DIRECTORY`.
    """
    raise_open_files_limit()
    if context.invoked_subcommand is None:
        _check_system("start")
        from vaultdb.cli.admin.local_cluster import start

        context.invoke(start)
