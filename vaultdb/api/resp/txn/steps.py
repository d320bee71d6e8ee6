"""Divides the merged requests of a pipeline into *steps*, each of which is one command and one revision.

A call that needs no old value, such as INCR, is *direct*: its operations go into its step, and the state machine
computes its reply, so it cannot conflict. All other calls run on the buffer, and so does every call that shares a key
with them. A step has whole requests. At most one of them is a plain write, and no later one changes that write's keys,
so the history has each of its values.

The steps are proposed together, so no other write comes between them. The first step therefore compares all keys that
were read, and each later one checks only that all steps before it have succeeded. This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence, Set
from itertools import islice
from typing import Any, NamedTuple

from vaultdb.api.model.results import WriteResult
from vaultdb.api.resp.plans import CommandPlan
from vaultdb.api.resp.pubsub.events import plan_events, record_operations
from vaultdb.api.resp.replies import Reply, reply_or_error
from vaultdb.api.resp.txn.buffer import CommandCall, StepChanges
from vaultdb.api.resp.txn.jobs import JobDone
from vaultdb.kv import commands
from vaultdb.kv.commands import KIND_FIELD, OP_KEY_FIELD
from vaultdb.kv.encoding.pages import parse_summary


def needs_steps(calls: Sequence[CommandCall]) -> bool:
    """Return False if the calls can be one ordinary transaction, because they use only keys that it must write."""
    own = {key for call in calls if call.writes and call.direct_plan is None for key in call.keys}
    return any(call.is_recorded or call.is_script or not own.issuperset(call.keys) for call in calls)


def keys_to_read(calls: Sequence[CommandCall], known: Iterable[bytes] = ()) -> list[bytes]:
    """Return the `known` keys, and those of all calls that must run on the buffer."""
    keys = dict.fromkeys([*known, *[key for call in calls if call.direct_plan is None for key in call.keys]])
    linking, count = [call.keys for call in calls if call.direct_plan is not None and len(call.keys) > 1], 0
    while linking and count < len(keys):
        count = len(keys)
        for linked in linking:
            if not keys.keys().isdisjoint(linked):
                keys.update(dict.fromkeys(linked))
    return [*keys]


class _Direct(NamedTuple):
    plan: CommandPlan
    ops: list[commands.Op]


class Steps:
    """The steps of one execution of a transaction."""

    def __init__(self, calls: Sequence[CommandCall], read_keys: Set[bytes], scopes: Sequence[bytes]) -> None:
        """With `scopes` for notifications, each request is a step, so that its events and messages keep their order."""
        self._scopes = scopes
        self.buffered: list[int] = []
        """The positions of the calls that run on the buffer."""
        self.ends: list[int] = []
        """For each step that has such calls, the position of its last one among them."""
        self.commands: list[commands.Txn] = []
        """The commands to propose, once `combine` has been called. A step without operations has none."""
        self._steps: list[list[_Direct | None]] = []
        """The calls of each step, with None for those that run on the buffer."""
        self._direct: list[_Direct] = []
        self._offsets: list[int | None] = []
        """For each step, the position of the direct operations in its command, or None if it has no command."""
        starts = _step_starts(calls, bool(scopes))
        for start, end in zip(starts, [*starts[1:], len(calls)], strict=True):
            step: list[_Direct | None] = []
            for position in range(start, end):
                call = calls[position]
                if (plan := call.direct_plan) is None or not read_keys.isdisjoint(call.keys):
                    self.buffered.append(position)
                    step.append(None)
                else:
                    self._direct.append(_Direct(plan, plan.operations()))
                    step.append(self._direct[-1])
            self._steps.append(step)
            if None in step:
                self.ends.append(len(self.buffered) - 1)

    def counters(self) -> list[bytes]:
        """Return the keys that direct calls increment."""
        return [op[OP_KEY_FIELD] for one in self._direct for op in one.ops if op[KIND_FIELD] == commands.INCREMENT]

    def fit_scripts(self, done: JobDone, read_keys: list[bytes], has_listed: bool, awaited_keys: Set[bytes]) -> bool:
        """Return False if a script may have met a key of a direct call, whose effect the buffer does not have, or if it
        has taken an element that an earlier request has added for a blocked client.
        """
        changes = [op for step in done.steps for op in step.changes]
        lengths: dict[bytes, int] = {}
        for op in [op for op in changes if op[OP_KEY_FIELD] in awaited_keys]:
            if type(op) is commands.StoreOp or op[KIND_FIELD] == commands.DELETE:
                summary = parse_summary(op.value) if type(op) is commands.StoreOp else None
                if (length := 0 if summary is None else summary.length) < lengths.get(op[OP_KEY_FIELD], 0):
                    return False
                lengths[op[OP_KEY_FIELD]] = length
        direct = {op[OP_KEY_FIELD] for one in self._direct for op in one.ops}
        return not (direct and has_listed) and direct.isdisjoint([*read_keys, *[op[OP_KEY_FIELD] for op in changes]])

    def combine(self, done: JobDone, compares: list[commands.Compare]) -> JobDone:
        """Build `commands`. Return the outcome as that of one command with all their operations, from which holds and
        limits are derived. Raises TooLarge.
        """
        compares = [*compares, *dict.fromkeys([compare for one in self._direct for compare in one.plan.conditions])]
        buffered, records, changes = iter(done.steps), list[commands.Op](), list[commands.Op]()
        for step in self._steps:
            own = next(buffered) if None in step else StepChanges([], [])
            direct = [op for one in step if one is not None for op in one.ops]
            if self._scopes and (events := [event for op in direct for event in plan_events(op)]):
                own.records.extend(record_operations(self._scopes, (), [(key, "set") for key, _ in events] + events))
            ops = direct + own.changes
            self._offsets.append(len(own.records) if ops or own.records else None)
            if ops or own.records:
                checks = [commands.compare_after(len(self.commands))] if self.commands or not compares else compares
                self.commands.append(commands.unchecked_txn(checks, own.records + ops, []))
            records += own.records
            changes += ops
        whole = commands.txn(compares, records + changes) if self.commands else None
        if whole is not None and len(self.commands) == 1:  # A single command is not in a group.
            self.commands[0] = whole
        return done._replace(command=whole, records=len(records))

    def results(self, replies: list[Reply], outcomes: Sequence[Any]) -> tuple[list[Reply], int]:
        """Return the replies up to the first step that has failed, and the revision of the last one that has succeeded.
        `replies` are those of the buffer.
        """
        found: list[Reply] = []
        own, rest, result = iter(replies), iter(outcomes), outcomes[0]
        for step, offset in zip(self._steps, self._offsets, strict=True):
            if offset is not None:
                if not (isinstance(outcome := next(rest), WriteResult) and outcome.succeeded):
                    break
                result = outcome
            values = islice(result.op_results, offset, None)
            for one in step:
                if one is None:
                    found.append(next(own))
                else:
                    found.append(reply_or_error(one.plan.reply_from_results, [*islice(values, len(one.ops))]))
        return found, result.revision


def _step_starts(calls: Sequence[CommandCall], notifies: bool) -> list[int]:
    """Return the position of the first call of each step. A script has its own, because it may use any key."""
    starts, request_start, has_script = [0], 0, False
    recorded: set[bytes] = set()
    recorded_by_request: list[bytes] = []
    for position, call in enumerate(calls):
        overwrites = call.writes and call.direct_plan is None and not recorded.isdisjoint(call.keys)
        needs_step = (
            notifies or has_script or call.is_script or overwrites or (call.is_recorded and call.keys and recorded)
        )
        if needs_step and request_start > starts[-1]:
            starts.append(request_start)
            recorded.clear()
            has_script = False
        has_script |= call.is_script
        if call.is_recorded:
            recorded_by_request += call.keys
        if call.ends_request:
            recorded.update(recorded_by_request)
            request_start, recorded_by_request = position + 1, []
    return starts
