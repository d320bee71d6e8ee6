"""Merges the consecutive commands of a pipeline that need a transaction, such as HSET, into a single one."""

from __future__ import annotations

from collections import deque

from vaultdb import limits
from vaultdb.api.resp.command import KeyCommand, RedisCommand
from vaultdb.api.resp.commands import COMMANDS, in_database
from vaultdb.api.resp.parser import RespRequest
from vaultdb.api.resp.pipeline import KEYS_MAX
from vaultdb.api.resp.session import RedisSession
from vaultdb.api.resp.txn.buffer import CommandCall
from vaultdb.runtime import loop_slices

PIPELINE_JOB = "Redis pipeline"
STEP_COMMANDS = 32
"""How many commands are added to a batch between two checks of the time. This many GETs count as a small request."""
_REQUEST_BYTES_MAX = limits.MIB


def is_mergeable(command: RedisCommand) -> bool:
    """Scripts and blocking commands run alone, and so do writes of strings, so that history has every value."""
    return type(command) is KeyCommand and not command.blocks and not (command.writes and command.group == "string")


async def take_mergeable(
    first: CommandCall, waiting: deque[RespRequest], session: RedisSession, count_max: int
) -> list[CommandCall]:
    """Remove the leading requests of `waiting` that can share a transaction with `first`, and return all calls."""
    calls, keys, size_bytes = [first], set(first.keys), sum(map(len, first.request))
    while waiting and len(calls) < count_max:
        size_bytes += sum(map(len, waiting[0]))
        if size_bytes > _REQUEST_BYTES_MAX or (call := _mergeable_call(waiting[0], session, first, keys)) is None:
            break
        waiting.popleft()
        calls.append(call)
        keys.update(call.keys)
        if not len(calls) % STEP_COMMANDS:
            await loop_slices.checkpoint(PIPELINE_JOB)
    return calls


def _mergeable_call(
    request: RespRequest, session: RedisSession, first: CommandCall, keys: set[bytes]
) -> CommandCall | None:
    command = COMMANDS.get(request[0].upper())
    if command is None or not is_mergeable(command) or not command.accepts(len(request)):
        return None
    try:
        call = in_database(command.name, session.key_database).bind(session, request[1:])
        if not first.writes:
            return None if call.writes or len(keys) + len(call.keys) > KEYS_MAX else call
        if call.writes and call.plan() is None:
            return call
    except Exception:  # noqa: BLE001  the dispatcher tries again and reports the error
        return None
    # Alone, this read or blind write could not conflict, so it must not add a key that can.
    return call if call.keys and keys.issuperset(call.keys) else None
