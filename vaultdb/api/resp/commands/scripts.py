"""EVAL and its kin: Lua scripts, each carried out as one transaction."""

from __future__ import annotations

from collections.abc import Callable

from vaultdb import limits
from vaultdb.api.node.node import Node
from vaultdb.api.resp.arguments import Arguments, integer
from vaultdb.api.resp.replies import OK, Refusal, Reply
from vaultdb.api.resp.session import Session
from vaultdb.api.resp.table import Command, Parts, command
from vaultdb.api.resp.views import Call


def _call_for(name: bytes, *, writes: bool) -> Callable[[Arguments], Call]:
    def make_call(arguments: Arguments) -> Call:
        count = integer(arguments[1])
        if count < 0:
            raise Refusal("ERR Number of keys can't be negative")
        if count > len(arguments) - 2:
            raise Refusal("ERR Number of keys can't be greater than number of args")
        _check_text(arguments[0])
        return Call(arguments[2 : 2 + count], writes, lambda: None, None, [name, *arguments], is_script=True)

    return make_call


def _check_text(text: bytes) -> None:
    if len(text) > limits.VALUE_BYTES_MAX:
        raise Refusal(f"ERR the script has over {limits.VALUE_BYTES_MAX} bytes")


async def _load(_: Node, session: Session, arguments: Arguments) -> Reply:
    _check_text(arguments[0])
    return await session.server.transactions.texts.keep(arguments[0])


async def _exist(_: Node, session: Session, arguments: Arguments) -> Reply:
    return [int(exists) for exists in await session.server.transactions.texts.which_exist(arguments)]


async def _flush(_: Node, session: Session, arguments: Arguments) -> Reply:
    if [word.upper() for word in arguments] not in ([], [b"ASYNC"], [b"SYNC"]):
        raise Refusal("ERR SCRIPT FLUSH only support SYNC|ASYNC option")
    await session.server.transactions.texts.forget_all()
    return OK


async def _kill(_: Node, __: Session, ___: Arguments) -> Reply:
    raise Refusal("NOTBUSY No scripts in execution right now.")


_SCRIPT = Parts(
    "script",
    {"LOAD script": _load, "EXISTS sha1+": _exist, "FLUSH [ASYNC | SYNC]": _flush, "KILL": _kill},
)


def _command(name: str, what: str, summary: str, *, writes: bool = True) -> Command:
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
