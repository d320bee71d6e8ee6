"""EVAL, EVALSHA and SCRIPT. Each Lua script is executed as one transaction."""

from __future__ import annotations

from functools import partial

from vaultdb import limits
from vaultdb.api.model.node import Node
from vaultdb.api.resp.arguments import Arguments, parse_integer
from vaultdb.api.resp.command import KEYLESS_CALL, KeyCommand, NodeCommand, Subcommands
from vaultdb.api.resp.replies import OK, CommandError, LimitExceeded, Reply, error_reply
from vaultdb.api.resp.session import RedisSession
from vaultdb.api.resp.txn.buffer import CommandCall


class _ScriptCommand(KeyCommand):
    """EVAL or one of its variants: a key command whose handler is a Lua script, which the script process runs."""

    def bind(self, session: RedisSession, arguments: Arguments) -> CommandCall:
        try:
            keys = [session.key_prefix + key for key in _declared_keys(arguments)]
            # An invalid key fails only the call that uses it. Some libraries pass an empty key prefix in this way.
            keys = [key for key in keys if 0 < len(key) <= limits.KEY_BYTES_MAX]
            _check_size(arguments[0])
        except CommandError as error:
            if session.queue is None:
                raise
            return KEYLESS_CALL._replace(after=partial(error_reply, error))  # as in Redis, the other commands still run
        request = [self.name.upper().encode(), *arguments]
        return CommandCall(
            keys, self.writes, lambda: None, None, request, is_script=True, database=session.key_database
        )

    def for_scripts(self) -> None:
        return None


def _declared_keys(arguments: Arguments) -> list[bytes]:
    """Return the keys in the arguments `script numkeys [key+] [arg+]`. Raises CommandError."""
    count = parse_integer(arguments[1])
    if count < 0:
        raise CommandError("ERR Number of keys can't be negative")
    if count > len(arguments) - 2:
        raise CommandError("ERR Number of keys can't be greater than number of args")
    return arguments[2 : 2 + count]


def _check_size(source: bytes) -> None:
    if len(source) > limits.VALUE_BYTES_MAX:
        raise LimitExceeded(f"ERR the script exceeds the size limit of {limits.VALUE_BYTES_MAX} bytes")


async def _load(node: Node, session: RedisSession, arguments: Arguments) -> Reply:
    _check_size(arguments[0])
    return await session.server.transactions.script_store.store(node, arguments[0])


async def _exists(_: Node, session: RedisSession, arguments: Arguments) -> Reply:
    return [int(exists) for exists in await session.server.transactions.script_store.which_exist(arguments)]


async def _flush(_: Node, session: RedisSession, arguments: Arguments) -> Reply:
    if [word.upper() for word in arguments] not in ([], [b"ASYNC"], [b"SYNC"]):
        raise CommandError("ERR SCRIPT FLUSH only support SYNC|ASYNC option")
    await session.server.transactions.script_store.flush()
    return OK


async def _kill(_: Node, __: RedisSession, ___: Arguments) -> Reply:
    raise CommandError(
        "NOTBUSY No scripts in execution right now. (VaultDB cannot kill a script, but aborts it at its time limit)"
    )


_SCRIPT = Subcommands(
    "script",
    {"LOAD script": _load, "EXISTS sha1+": _exists, "FLUSH [ASYNC | SYNC]": _flush, "KILL": _kill},
)


def _command(name: str, first_argument: str, summary: str, *, writes: bool = True) -> _ScriptCommand:
    return _ScriptCommand(f"{name} {first_argument} numkeys [key+] [arg+]", summary, group="scripting", writes=writes)


COMMANDS = (
    _command("eval", "script", "Run a Lua script"),
    _command("evalsha", "sha1", "Run a Lua script by its SHA-1"),
    _command("eval_ro", "script", "Run a Lua script that only reads", writes=False),
    _command("evalsha_ro", "sha1", "Run a Lua script that only reads, by its SHA-1", writes=False),
    NodeCommand("script", "Manage stored scripts: LOAD, EXISTS or FLUSH",
        _SCRIPT, group="scripting", subcommands=_SCRIPT, runs_before_transaction=True),
)  # fmt: skip
