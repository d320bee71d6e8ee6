"""Logs writes to configured key prefixes, with the token that made them (security.audit_writes).

Each command that has changed such keys produces one log event of the component "audit". Renewing a ttl does not count
as a change.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import zip_longest
from typing import Any

from vaultdb import limits
from vaultdb.api.model.results import OnOutcomes, WriteOutcome
from vaultdb.errors import Unknown, VaultError
from vaultdb.kv import commands, effects
from vaultdb.kv.commands import Command, end_of_prefix
from vaultdb.kv.effects import Effect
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
        if not any(self._audited_fields(effects.possible(command)) for command in proposed):
            return callback

        def log(outcomes: list[WriteOutcome]) -> None:
            for command, outcome in zip(proposed, outcomes, strict=True):
                self._log(command, outcome, by)
            callback(outcomes)

        return log

    def _log(self, command: Command, outcome: WriteOutcome, by: str) -> None:
        if isinstance(outcome, Unknown):
            event, revision, written = _UNKNOWN, None, self._audited_fields(effects.possible(command))
        elif isinstance(outcome, VaultError) or outcome.replayed or not (outcome.keys or outcome.queued):
            return  # this request has changed nothing
        elif outcome.queued:
            event, revision, written = _EVENT, None, self._audited_fields(effects.possible(command))
        else:
            event, revision, written = (
                _EVENT,
                outcome.revision,
                self._audited_fields(*effects.actual(command, outcome.body)),
            )
        if written:
            audit_logger().info(event, identity=by or None, revision=revision, **written)

    def _audited_fields(self, found: Sequence[Effect], results: Sequence[Any] = ()) -> dict[str, Any]:
        """Return the fields of the audit log event for a command's effects, or {} if they write no audited key.

        The fields list the audited keys that are set or deleted. For a range deletion that may include audited keys,
        they give the range instead. An append writes a key that consists of a prefix and the next sequence number.
        Without `results`, one for each effect, that number is unknown, so only the prefix is listed.
        """
        prefixes = self._prefixes
        keys: list[bytes] = []
        for (action, names), result in zip_longest(found, results):
            if not action.changes or action.keeps_value:
                continue
            if action.target == effects.KEYS:
                keys += [key for key in names if key.startswith(prefixes) and key < limits.KEYS_END]
            elif action.target == effects.RANGE:
                start, end = names
                if any(prefix < end and start < (end_of_prefix(prefix) or limits.KEYS_END) for prefix in prefixes):
                    return {"start": _text(start), "end": _text(end)}
            else:
                key = names[0] if result is None else commands.entry_key(names[0], result)
                # An audited prefix may include the first digits of a number that is not known yet.
                if key.startswith(prefixes) or (result is None and any(one.startswith(key) for one in prefixes)):
                    keys.append(key)
        return {"keys": [*map(_text, keys[:_KEYS_MAX])], "count": len(keys)} if keys else {}


def _text(key: bytes) -> str:
    return "" if key >= limits.KEYS_END else key.decode(errors="replace")
