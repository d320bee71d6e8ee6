"""Answers questions about earlier revisions, for which storage searches its history (storage/questions.py)."""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from vaultdb.api.node.inquiry import Inquiry
from vaultdb.api.node.lane import Lane
from vaultdb.api.node.reads import Reads
from vaultdb.api.node.stages import CONSENSUS, STORAGE, within
from vaultdb.api.requests import cursors, responses, times
from vaultdb.api.requests.json_rows import made, member
from vaultdb.api.requests.range_requests import PastPlan
from vaultdb.api.requests.responses import Response
from vaultdb.api.requests.results import ReadIndex, ReadResult
from vaultdb.api.room import Room
from vaultdb.clock import deadline_after_ms, wall_ms
from vaultdb.errors import BadRequest, Busy, Compacted, Unavailable
from vaultdb.wire import ipc

QUESTIONS_MAX = 8
"""The most questions under way. Each may read the whole history."""
_CLOCK_SKEW_MS_MAX = 30_000
"""A time that is at most this far in the future means "now" by a clock that is ahead."""

State = Sequence[Any] | int | None
"""See storage/past.py."""


class PastAnswer(NamedTuple):
    """PAST_IS, as storage sends it."""

    applied_index: int
    revision: int
    oldest: int
    rows: list[Any]
    next: Any
    purges: Sequence[Any] = ()


class Past:
    """Its methods raise Rejected."""

    def __init__(self, storage: Lane, reads: Reads, timeout_ms: int) -> None:
        self._storage = storage
        self._reads = reads
        self._timeout_ms = timeout_ms
        self._questions = Room(QUESTIONS_MAX, "questions about the past are under way on this node")

    async def open(self, plan: PastPlan) -> Response:
        """Answer a request."""
        with self._questions:
            plan = await self._dated(plan)
            found, index = await self._ask(plan)
            if plan.what == ipc.VERSIONS and plan.revision >= 0 and not found.rows:
                # There was no such key, or its value was older than the history and is not kept.
                _state_at(plan, (await self._ask(plan._replace(what=ipc.VALUE)))[0])
            return _ANSWERS[plan.what](plan, found, index)

    async def keys(self, plan: PastPlan) -> tuple[int, PastAnswer, ReadIndex]:
        """Keys as they were, and the revision of that state. There may be none, and more behind them."""
        with self._questions:
            plan = await self._dated(plan)
            found, index = await self._ask(plan)
        if isinstance(found.next, int):
            raise _gone(f"what some keys were at revision {plan.revision} is no longer kept on this node", found.next)
        return plan.revision, found, index

    async def _dated(self, plan: PastPlan) -> PastPlan:
        """The plan with revisions in the place of times."""
        if plan.moment_ms is not None:
            plan = plan._replace(revision=(await self._revisions_at(plan, plan.moment_ms))[0])
        if plan.until_ms is not None:
            revisions = await self._revisions_at(plan, plan.until_ms)
            plan = plan._replace(until=plan.revision if plan.revision in revisions else revisions[0])
        if plan.revision > plan.until != ipc.NOW:
            raise BadRequest(f"the state to begin with is that of revision {plan.revision}, after {plan.until}")
        return plan

    async def _revisions_at(self, plan: PastPlan, time_ms: int) -> range:
        """Revisions at which the keys of the plan were as they were at the time. The first is never after the time."""
        asked = plan._replace(what=ipc.MOMENT, revision=max(0, time_ms), until=ipc.NOW)
        found, _ = await self._ask(asked)
        now_ms = max(wall_ms(), found.rows[0][2] if found.rows else 0)
        if time_ms > now_ms + _CLOCK_SKEW_MS_MAX and found.next is None:
            raise BadRequest(f"the requested time is in the future; the cluster's time is {times.text_of(now_ms)}")
        if found.rows:
            first, last, _ = found.rows[0]
            return range(first, last + 1)
        if found.oldest > found.revision:
            raise Compacted("this node has no history yet: nothing has changed since the store began or was restored")
        if found.next is None:
            raise Compacted("this node knows no times; they are recorded once `vaultdb cluster upgrade` was called")
        oldest, oldest_ms = found.next
        if oldest == ipc.DISPUTED:
            raise Compacted(
                f"it is not certain what was at {times.text_of(time_ms)}, because the clocks of two leaders differed by"
                " more than 5 s; ask for a revision, which the history of a key has"
            )
        error = _gone(f"what was at {times.text_of(time_ms)} is not kept on this node", oldest)
        raise error.naming(oldest_time=times.text_of(oldest_ms))

    async def _ask(self, plan: PastPlan) -> tuple[PastAnswer, ReadIndex]:
        deadline_ns = deadline_after_ms(self._timeout_ms)
        with within(CONSENSUS):
            index = await self._reads.index(plan.level, deadline_ns)
        min_revision = plan.level.min_revision

        def silence(sent: bool) -> PastAnswer:
            raise Unavailable(self._reads.why_silent(sent, min_revision))

        start, end = plan.range
        about = (plan.what, start if plan.start is None else plan.start, end, plan.revision, plan.until, plan.limit)
        waits_for = (index.index, min_revision, deadline_ns)
        question = Inquiry(deadline_ns, ipc.PAST, (*waits_for, *about), PastAnswer, silence)
        self._storage.submit(question)
        with within(STORAGE):
            found = await question.future
        if not found.applied_index and index.age_ms is None:
            raise self._reads.no_state()
        _check(plan, found)
        return found, index


def _check(plan: PastPlan, found: PastAnswer) -> None:
    """Raises the reason why there is no answer."""
    if found.oldest < 0:
        raise Busy("too many questions about the past are under way on this node already")
    if plan.what == ipc.MOMENT:
        return
    latest = max(plan.revision, plan.until)
    if latest > found.revision:
        raise BadRequest(f"there is no revision {latest} yet; the store is at {found.revision}")
    if 0 <= plan.revision < found.oldest - 1:
        raise _gone(f"revision {plan.revision} is no longer kept on this node", found.oldest - 1)


def _gone(sentence: str, oldest_revision: int) -> Compacted:
    error = Compacted(f"{sentence}; the oldest that is kept is {oldest_revision}")
    return error.naming(oldest_revision=oldest_revision)


def _state_at(plan: PastPlan, found: PastAnswer) -> Sequence[Any] | None:
    """The state in the answer to a VALUE. Raises Compacted."""
    state: State = found.rows[0][1] if found.rows else None
    if isinstance(state, int):
        reason = "is no longer kept on this node"
        if later := [purge for purge in found.purges if purge[0] > plan.revision]:
            revision, time_ms, by = later[-1]
            reason = f"was purged at {times.text_of(time_ms) if time_ms else f'revision {revision}'}"
            reason += f" by {by}" if by else ""
        raise _gone(f"what the key was at revision {plan.revision}, if it existed, {reason}", state)
    return state


def _value(plan: PastPlan, found: PastAnswer, index: ReadIndex) -> Response:
    assert plan.read is not None
    value, revision, *_ = _state_at(plan, found) or (None, 0)
    result = ReadResult(value, revision, found.applied_index, found.revision, index.age_ms)
    return responses.read(plan.read, result, at=plan.revision)


def _history(plan: PastPlan, found: PastAnswer, _: ReadIndex) -> Response:
    rows = []
    for revision, clock_ms, value, time_ms, by in found.rows:
        time = f',"time":"{times.text_of(time_ms)}"' if time_ms else ""
        time += f',"time_ms":{clock_ms}' if clock_ms else ""
        what = '"deleted":true' if value is None else member("value", value)
        rows.append(f'{{"revision":{revision}{time}{made(by)},{what}}}')
    fields = {
        "revision": found.revision if plan.revision < 0 else plan.revision,
        "oldest_revision": found.oldest - 1,
        "more": found.next is not None,
        "next_revision": found.next,
        "purges": [_purge(*purge) for purge in found.purges],
    }
    return _document(member("key", plan.range.start), "changes", rows, fields)


def _purge(revision: int, time_ms: int, by: str | None) -> dict[str, Any]:
    fields = {"revision": revision, "time": time_ms and times.text_of(time_ms), "by": by}
    return {name: value for name, value in fields.items() if value}


def _diff(plan: PastPlan, found: PastAnswer, _: ReadIndex) -> Response:
    until = found.revision if plan.until < 0 else plan.until
    if purged := [after for _, _, after in found.rows if isinstance(after, int)]:
        raise _gone(f"what some keys were at revision {until} is no longer kept on this node", max(purged))
    rows = [
        f'{{{member("key", key)},"before":{_state(before)},"after":{_state(after)}}}'
        for key, before, after in found.rows
        if isinstance(before, int) or (before and before[0]) != (after and after[0])
    ]
    fields = {"more": found.next is not None, "cursor": None if found.next is None else cursors.text_of(found.next)}
    return _document(f'"from_revision":{plan.revision},"to_revision":{until}', "keys", rows, fields)


def _state(state: State) -> str:
    if state is None:
        return "null"
    if isinstance(state, int):
        return f'{{"oldest_revision":{state}}}'
    value, revision, *bounds = state
    bound = ',"bound":true' if bounds else ""
    return f'{{{member("value", value)},"revision":{revision}{bound}}}'


def _document(first: str, name: str, rows: Sequence[str], fields: dict[str, Any]) -> Response:
    return responses.json_text(f'{{{first},"{name}":[{",".join(rows)}],{json.dumps(fields)[1:-1]}}}')


_ANSWERS: dict[int, Callable[[PastPlan, PastAnswer, ReadIndex], Response]] = {
    ipc.VALUE: _value,
    ipc.VERSIONS: _history,
    ipc.DIFFERENCES: _diff,
}
