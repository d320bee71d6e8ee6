"""EVAL, EVALSHA and SCRIPT. Each Lua script is executed as one transaction."""

from __future__ import annotations

from collections.abc import Callable

from vaultdb import limits
from vaultdb.api.model.node import Node
from vaultdb.api.resp.arguments import Arguments, parse_integer
from vaultdb.api.resp.command import RedisCommand, Subcommands, command
from vaultdb.api.resp.replies import OK, CommandError, Reply
from vaultdb.api.resp.session import RedisSession
from vaultdb.api.resp.txn.buffer import CommandCall


def _call_for(name: bytes, *, writes: bool) -> Callable[[Arguments], CommandCall]:
    def make_call(arguments: Arguments) -> CommandCall:
        count = parse_integer(arguments[1])
        if count < 0:
            raise CommandError("ERR Number of keys can't be negative")
        if count > len(arguments) - 2:
            raise CommandError("ERR Number of keys can't be greater than number of args")
        _check_size(arguments[0])
        return CommandCall(arguments[2 : 2 + count], writes, lambda: None, None, [name, *arguments], is_script=True)

    return make_call


def _check_size(source: bytes) -> None:
    if len(source) > limits.VALUE_BYTES_MAX:
        raise CommandError(f"ERR the script has over {limits.VALUE_BYTES_MAX} bytes")


async def _load(_: Node, session: RedisSession, arguments: Arguments) -> Reply:
    _check_size(arguments[0])
    return await session.server.transactions.script_store.store(arguments[0])


async def _exists(_: Node, session: RedisSession, arguments: Arguments) -> Reply:
    return [int(exists) for exists in await session.server.transactions.script_store.which_exist(arguments)]


async def _flush(_: Node, session: RedisSession, arguments: Arguments) -> Reply:
    if [word.upper() for word in arguments] not in ([], [b"ASYNC"], [b"SYNC"]):
        raise CommandError("ERR SCRIPT FLUSH only support SYNC|ASYNC option")
    await session.server.transactions.script_store.flush()
    return OK


async def _kill(_: Node, __: RedisSession, ___: Arguments) -> Reply:
    raise CommandError("NOTBUSY No scripts in execution right now.")


_SCRIPT = Subcommands(
    "script",
    {"LOAD script": _load, "EXISTS sha1+": _exists, "FLUSH [ASYNC | SYNC]": _flush, "KILL": _kill},
)


def _command(name: str, what: str, summary: str, *, writes: bool = True) -> RedisCommand:
    make_call = _call_for(name.upper().encode(), writes=writes)
    usage = f"{name} {what} numkeys [key+] [arg+]"
    return command(usage, summary, group="scripting", writes=writes, make_call=make_call)


COMMANDS = (
    _command("eval", "script", "Run a Lua script"),
    _command("evalsha", "sha1", "Run a Lua script by its SHA-1"),
    _command("eval_ro", "script", "Run a Lua script that only reads", writes=False),
    _command("evalsha_ro", "sha1", "Run a Lua script that only reads, by its SHA-1", writes=False),
    command("script", "LOAD, EXISTS, FLUSH: the scripts that EVALSHA knows",
        group="scripting", parts=_SCRIPT, ask=_SCRIPT, precedes_transaction=True),
)  # fmt: skip
