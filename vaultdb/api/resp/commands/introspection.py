"""COMMAND, with which clients list the supported commands. redis-cli uses it for completion."""

from __future__ import annotations

from collections.abc import Mapping

from vaultdb.api.resp.arguments import Arguments, counted_keys
from vaultdb.api.resp.command import KeyCommand, NodeCommand, RedisCommand, SessionCommand, Subcommands
from vaultdb.api.resp.datatypes.scanning import ScanPattern
from vaultdb.api.resp.replies import SYNTAX, CommandError, Reply, simple_string
from vaultdb.api.resp.session import RedisSession


def introspection_command(commands: Mapping[bytes, RedisCommand]) -> RedisCommand:
    """Return COMMAND for a table of commands by upper-case name. Commands that are added to the table later are listed
    too.
    """

    def named(arguments: Arguments) -> list[RedisCommand | None]:
        return [commands.get(name.upper()) for name in arguments] if arguments else list(commands.values())

    def info(_: RedisSession, arguments: Arguments) -> Reply:
        return [None if command is None else _info_entry(command) for command in named(arguments)]

    def docs(_: RedisSession, arguments: Arguments) -> Reply:
        return {command.name.encode(): _docs_entry(command) for command in named(arguments) if command is not None}

    def names(_: RedisSession, arguments: Arguments) -> Reply:
        found = {one.name.encode(): one for one in commands.values()}
        match [word.lower() for word in arguments]:
            case []:
                return [*found]
            case [b"filterby", b"module", _]:
                return []
            case [b"filterby", b"pattern", pattern]:
                return [*filter(ScanPattern(pattern).matches, found)]
            case [b"filterby", b"aclcat", category]:
                return [name for name, one in found.items() if category.decode(errors="replace") in _categories(one)]
        raise CommandError(SYNTAX)

    def keys(_: RedisSession, arguments: Arguments) -> Reply:
        command = commands.get(arguments[0].upper())
        if command is None:
            raise CommandError("ERR Invalid command specified")
        if not command.accepts(len(arguments)):
            raise CommandError("ERR Invalid number of arguments specified for command")
        if _is_script(command):
            return counted_keys(arguments[2:])
        if not command.key_positions[0] and command.find_keys is None:
            raise CommandError("ERR The command has no key arguments")
        return command.keys_of(arguments[1:])

    subcommands = Subcommands(
        "command",
        {
            "COUNT": lambda _, __: len(commands),
            "LIST ...": names,
            "INFO [command-name+]": info,
            "DOCS [command-name+]": docs,
            "GETKEYS command [arg+]": keys,
        },
    )

    def handler(session: RedisSession, arguments: Arguments) -> Reply:
        return subcommands(session, arguments) if arguments else info(session, [])

    summary = "Describe the available commands"
    return SessionCommand("command", summary, handler, group="server", arity=-1, subcommands=subcommands)


def _is_script(command: RedisCommand) -> bool:
    return command.group == "scripting" and isinstance(command, KeyCommand)


def _categories(command: RedisCommand) -> list[str]:
    """Return the names of a command's ACL categories in Redis."""
    group = {"generic": "keyspace", "transactions": "transaction"}.get(command.group, command.group.replace("-", ""))
    access = ["write" if command.writes else "read"] if command.key_positions[0] or command.find_keys else []
    return [group, *access, *["blocking"] * command.blocks]


def _info_entry(command: RedisCommand) -> Reply:
    uses_data = command.key_positions[0] or command.find_keys or isinstance(command, NodeCommand)
    flags = [simple_string("write" if command.writes else "readonly")] if uses_data else []
    flags += [simple_string("blocking")] if command.blocks else []
    flags += [simple_string("movablekeys")] if command.find_keys or _is_script(command) else []
    categories = [simple_string(f"@{command.group.replace('-', '')}")]
    return [command.name.encode(), command.arity, flags, *command.key_positions, categories, [], [], []]


def _docs_entry(command: RedisCommand) -> Reply:
    entry = {b"summary": command.summary.encode(), b"group": command.group.encode()}
    if command.subcommands is None:
        return entry | {b"arguments": command.arguments}
    usages = command.subcommands.usages.items()
    return entry | {b"subcommands": {name: entry | {b"arguments": arguments} for name, arguments in usages}}
