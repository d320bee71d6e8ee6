"""Logs writes to configured key prefixes, with the token that made them (security.audit_writes).

Each command that has changed such keys produces one log event of the component "audit". Renewing a ttl does not count
as a change.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import repeat
from typing import Any

from vaultdb import limits
from vaultdb.api.model.results import OnOutcomes, WriteOutcome, WriteResult
from vaultdb.errors import Unknown, VaultError
from vaultdb.kv import commands
from vaultdb.kv.commands import Command, end_of_prefix
from vaultdb.runtime.logs import audit_logger

_KEYS_MAX = 100
"""The maximum number of keys that one event lists."""
_EVENT = "write"
_UNKNOWN = "write with unknown outcome"


class WriteAudit:
    """Logs the outcome of writes to keys with one of the audited prefixes."""

    def __init__(self, prefixes: Sequence[str]) -> None:
        self._prefixes = tuple(prefix.encode() for prefix in prefixes)

    def wrap_callback(self, proposed: Sequence[Command], by: str, callback: OnOutcomes) -> OnOutcomes:
        """Return a callback that logs the audit events for these commands and then calls the given callback."""
        if not any(self._audited_fields(command, succeeded) for command in proposed for succeeded in (True, False)):
            return callback

        def log(outcomes: list[WriteOutcome]) -> None:
            for command, outcome in zip(proposed, outcomes, strict=True):
                self._log(command, outcome, by)
            callback(outcomes)

        return log

    def _log(self, command: Command, outcome: WriteOutcome, by: str) -> None:
        event, result, succeeded = _EVENT, None, True
        if isinstance(outcome, Unknown):
            event = _UNKNOWN
        elif isinstance(outcome, VaultError) or outcome.replayed or not (outcome.keys or outcome.queued):
            return  # this request has changed nothing
        elif not outcome.queued:
            result = outcome
            succeeded = not isinstance(command, commands.Txn) or outcome.succeeded
        if written := self._audited_fields(command, succeeded, result):
            revision = None if result is None else result.revision
            audit_logger().info(event, identity=by or None, revision=revision, **written)

    def _audited_fields(self, command: Command, succeeded: bool, result: WriteResult | None = None) -> dict[str, Any]:
        """Return the fields of the audit log event for a command, or {} if the command writes no audited key.

        The fields list the audited keys that the command sets or deletes. For a range deletion that may include audited
        keys, they give the range instead. `succeeded` says whether the comparisons of a transaction held. An append
        writes a key that consists of a prefix and the next sequence number. Without the command's `result` that number
        is unknown, so only the prefix is listed.
        """
        if isinstance(command, commands.DeleteRange):
            _, start, end, _ = command
            ends = [(prefix, end_of_prefix(prefix)) for prefix in self._prefixes]
            may_have_some = any(first < end and (not last or start < last) for first, last in ends)
            return {"start": _text(start), "end": _text(end)} if may_have_some else {}
        keys = [key for key in self._audited_keys(command, succeeded, result) if key < limits.KEYS_END]
        return {"keys": [*map(_text, keys[:_KEYS_MAX])], "count": len(keys)} if keys else {}

    def _audited_keys(self, command: Command, succeeded: bool, result: WriteResult | None) -> Iterator[bytes]:
        for kind, key, number in _writes(command, succeeded, result):
            if kind != commands.APPEND:
                is_audited, written = key.startswith(self._prefixes), key
            elif number is None:  # an audited prefix may include the first digits of the number
                is_audited, written = any(one.startswith(key) or key.startswith(one) for one in self._prefixes), key
            else:
                written = commands.entry_key(key, number)
                is_audited = written.startswith(self._prefixes)
            if is_audited:
                yield written


def _text(key: bytes) -> str:
    return "" if key >= limits.KEYS_END else key.decode(errors="replace")


def _writes(command: Command, succeeded: bool, result: WriteResult | None) -> Iterator[tuple[int, bytes, Any]]:
    """Yield the kind, the key or prefix, and the return value if it is known, of everything that a command sets or
    deletes. `succeeded` selects the branch of a transaction.
    """
    match command:
        case [commands.PUT, flat, *_]:
            yield from ((commands.PUT, key, None) for key in flat[::2])
        case [commands.DELETE, keys]:
            yield from ((commands.DELETE, key, None) for key in keys)
        case [commands.INCREMENT, key, *_]:
            yield commands.INCREMENT, key, None
        case [commands.APPEND, prefix, *_]:
            yield commands.APPEND, prefix, None if result is None else result.body
        case [commands.TXN, _, then, otherwise]:
            answers = repeat(None) if result is None else result.op_results
            for operation, answer in zip(then if succeeded else otherwise, answers, strict=False):
                kind, key = operation[:2]
                if kind in (commands.PUT, commands.DELETE, commands.INCREMENT, commands.APPEND):
                    yield kind, key, answer
