"""Derives the commands of databases 3 to 15, which add a prefix to their keys and remove it from their replies."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from vaultdb.api.resp.arguments import Arguments
from vaultdb.api.resp.command import KeyCommand
from vaultdb.api.resp.replies import Blocked, CommandError, Reply, StreamsReply
from vaultdb.api.resp.txn.buffer import TxnBuffer

_KEY_FIRST = frozenset(("blpop", "brpop", "lmpop", "blmpop", "bzpopmin", "bzpopmax", "zmpop", "bzmpop"))
"""The commands whose reply begins with a key."""


class _Word(bytes):
    """An argument with an identity of its own, so that a key can be told from an equal option or value."""


def with_prefix(command: KeyCommand, prefix: bytes) -> KeyCommand:
    """Return a command that does the same to the keys with `prefix`."""

    def prefixed(arguments: Arguments) -> Arguments:
        return _map_keys(command, arguments, lambda key: prefix + key)

    def stripped(key: bytes) -> bytes:
        return key[len(prefix) :]

    def handler(buffer: TxnBuffer, arguments: Arguments) -> Reply:
        arguments = prefixed(arguments)
        try:
            reply = command.handler(buffer, arguments) if command.handler else command.execute(arguments, buffer)
        except CommandError as error:
            raise type(error)(str(error).replace(prefix.decode(), "", 1)) from None
        if type(reply) is Blocked:
            return reply._replace(arguments=reply.arguments and _map_keys(command, reply.arguments, stripped))
        if type(reply) is StreamsReply:
            reply[::2] = map(stripped, reply[::2])
        elif command.name in _KEY_FIRST and isinstance(reply, list):
            reply[0] = stripped(reply[0])
        return reply

    # The errors of streams name their key, so their plans are derived again from the new handler.
    plan = None if command.group == "stream" else command.plan
    return replace(
        command,
        handler=handler,
        plan=None if plan is None else lambda arguments: plan(prefixed(arguments)),
        find_keys=lambda arguments: command.keys_of(prefixed(arguments)),
    )


def _map_keys(command: KeyCommand, arguments: Arguments, change: Callable[[bytes], bytes]) -> Arguments:
    """Change the arguments that are keys. One from which the command only derives a key, as in COPY with DB, stays."""
    if command.find_keys is None and command.key_positions == (1, 1, 1):
        return [change(arguments[0]), *arguments[1:]]
    words: Arguments = [*map(_Word, arguments)]
    keys = {*map(id, command.keys_of(words))}
    return [change(argument) if id(word) in keys else argument for word, argument in zip(words, arguments, strict=True)]
