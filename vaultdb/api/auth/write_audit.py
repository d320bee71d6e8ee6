"""Logs writes of chosen prefixes, with the token that they came with (security.audit_writes).

Each command that has changed such keys is one event of the log, component "audit". A renewal of a ttl is no change.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

from vaultdb import limits
from vaultdb.api.gateway.writes import OnOutcomes, WriteOutcome
from vaultdb.errors import Unknown, VaultError
from vaultdb.kv import commands
from vaultdb.kv.commands import Command, end_of_prefix
from vaultdb.runtime.logs import audit_logger

_KEYS_MAX = 100
"""The most keys that one event names."""
_EVENT = "write"
_UNKNOWN = "write with unknown outcome"


class WriteAudit:
    def __init__(self, prefixes: Sequence[str]) -> None:
        self._prefixes = tuple(prefix.encode() for prefix in prefixes)

    def wrap_callback(self, proposed: Sequence[Command], by: str, then: OnOutcomes) -> OnOutcomes:
        """`then`, preceded by the events for these commands."""
        if not any(self._audited_fields(command, succeeded) for command in proposed for succeeded in (True, False)):
            return then

        def log(outcomes: list[WriteOutcome]) -> None:
            for command, outcome in zip(proposed, outcomes, strict=True):
                self._log(command, outcome, by)
            then(outcomes)

        return log

    def _log(self, command: Command, outcome: WriteOutcome, by: str) -> None:
        event, revision, succeeded = _EVENT, None, True
        if isinstance(outcome, Unknown):
            event = _UNKNOWN
        elif isinstance(outcome, VaultError) or outcome.replayed or not (outcome.keys or outcome.queued):
            return  # this request has changed nothing
        elif not outcome.queued:
            revision = outcome.revision
            succeeded = command[0] != commands.TXN or outcome.body[0]
        if written := self._audited_fields(command, succeeded):
            audit_logger().info(event, identity=by or None, revision=revision, **written)

    def _audited_fields(self, command: Command, succeeded: bool) -> dict[str, Any]:
        """The keys with a chosen prefix that a command sets or deletes, or the range if it deletes one that may have
        some. `succeeded`: the comparisons of a transaction hold.
        """
        if command[0] == commands.DELETE_RANGE:
            _, start, end, _ = command
            ends = [(prefix, end_of_prefix(prefix)) for prefix in self._prefixes]
            may_have_some = any(first < end and (not last or start < last) for first, last in ends)
            return {"start": _text(start), "end": _text(end)} if may_have_some else {}
        keys = [
            key for key in _written_keys(command, succeeded) if key.startswith(self._prefixes) and key < limits.KEYS_END
        ]
        return {"keys": [*map(_text, keys[:_KEYS_MAX])], "count": len(keys)} if keys else {}


def _text(key: bytes) -> str:
    return "" if key >= limits.KEYS_END else key.decode(errors="replace")


def _written_keys(command: Command, succeeded: bool) -> Iterator[bytes]:
    """`succeeded`: the comparisons of a transaction hold."""
    match command:
        case [commands.PUT, flat, *_]:
            yield from flat[::2]
        case [commands.DELETE, keys]:
            yield from keys
        case [commands.INCREMENT, key, *_]:
            yield key
        case [commands.TXN, _, then, otherwise]:
            for kind, key, *_ in then if succeeded else otherwise:
                if kind in (commands.PUT, commands.DELETE, commands.INCREMENT):
                    yield key
