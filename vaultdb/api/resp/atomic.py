"""Commands carried out together, as one atomic step.

Most transactions that clients make of their pipelines need not look before they write: one command of the state machine
carries them out, and nobody else's writes can make it try again. All others, and scripts, take one or more rounds
(rounds.py). Those that wait at this node for the same keys share one view and one write, so that many clients of one
key do not make each other try again.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from vaultdb.api.node.node import Node, write
from vaultdb.api.requests.levels import LINEARIZABLE
from vaultdb.api.requests.once import Once
from vaultdb.api.resp.plans import Look
from vaultdb.api.resp.replies import Raw, Refusal, Reply, encode, error_of
from vaultdb.api.resp.rounds import ATTEMPTS_MAX, TRY_AGAIN, Rounds
from vaultdb.api.resp.transaction import Answered, Then, Transaction, answer_of, kept_answer, name_of, refusal
from vaultdb.api.resp.views import Call, State, View, compare
from vaultdb.clock import wall_ms
from vaultdb.errors import AnswerTooLarge, NotANumber, OutOfRange, Rejected, TooMuchAtOnce
from vaultdb.kv import commands
from vaultdb.wire.codec import pack

if TYPE_CHECKING:
    from vaultdb.api.resp.messages import Messages
    from vaultdb.api.resp.session import Session
    from vaultdb.api.scripts.runner import ScriptProcess
    from vaultdb.api.scripts.texts import Texts

_TOGETHER_MAX = 100
"""Transactions that share one write."""

_Waiting = list[tuple[Transaction, Then]]


class Transactions:
    """Those of all connections of a node."""

    def __init__(self, messages: Messages, texts: Texts, scripts: ScriptProcess) -> None:
        self.texts = texts
        self.scripts = scripts
        self._rounds = Rounds(messages, texts, scripts)
        self._waiting: dict[Any, _Waiting] = {}
        """Behind a transaction that is under way, by what they must have in common with it."""

    async def carry_out(
        self, node: Node, session: Session, calls: Sequence[Call], watched: Mapping[bytes, State]
    ) -> list[Reply] | None:
        """The answers to `calls`, carried out as one; None: a watched key is in another state than that. Raises
        Rejected or Refusal, and then nothing was done, or Unknown.
        """
        calls = [await self._prepare(node, call) if call.is_script or call.before else call for call in calls]
        replies = await self._carry_out(node, session, [call for call in calls if call.after is None], watched)
        if replies is None:
            return None
        rest = iter(replies)
        return [next(rest) if call.after is None else answer_of(call.after) for call in calls]

    async def _prepare(self, node: Node, call: Call) -> Call:
        """Find the text of a script, or answer SCRIPT. An unknown or invalid script fails only its own command."""
        try:
            if call.before is None:
                return await self.texts.resolve(call)
            reply = await call.before(node)
        except Refusal as refused:
            if str(refused).startswith(TRY_AGAIN):
                raise
            reply = error_of(refused)
        return call._replace(after=lambda: reply)

    async def _carry_out(
        self, node: Node, session: Session, calls: Sequence[Call], watched: Mapping[bytes, State]
    ) -> list[Reply] | None:
        if (
            any(call.writes for call in calls)
            and (whole := _as_one_command(calls, watched, node.commands_in_use)) is not None
        ):
            command, replies_from = whole
            # The state machine refuses all where Redis would refuse one, such as INCR of a word: then a view is needed.
            with contextlib.suppress(NotANumber, OutOfRange, AnswerTooLarge, TooMuchAtOnce):
                result = await write(node, command)
                session.revision = max(session.revision, result.revision)
                held, results = result.body
                return replies_from(results) if held else None
        answered: asyncio.Future[Answered] = asyncio.get_running_loop().create_future()
        self.begin(node, session, calls, watched, partial(_settle, answered))
        return (await answered).replies

    def begin(
        self,
        node: Node,
        session: Session,
        calls: Sequence[Call],
        watched: Mapping[bytes, State],
        then: Then,
    ) -> None:
        """Carry out `calls` as one, on a view. Raises BadRequest or TooLarge for a key."""
        self._begin_in_turn(_transaction(node, session, calls, watched), partial(_end, session, then))

    async def carry_out_once(self, node: Node, session: Session, call: Call, once: Once) -> Reply:
        """The answer to a call that writes, which is that of the first time if it was carried out before. Raises as
        `carry_out`.
        """
        call = await self.texts.resolve(call)
        once = once._replace(request=pack(call.request))
        once.nth(ATTEMPTS_MAX)  # the longest name of all
        transaction = _transaction(node, session, [call], {})._replace(once=once)
        answered: asyncio.Future[Answered] = asyncio.get_running_loop().create_future()
        self._rounds.begin(transaction, partial(_end, session, partial(_settle, answered)))
        try:
            replies = (await answered).replies
        except Refusal as refused:
            if str(refused).startswith(TRY_AGAIN):  # under the same name
                raise
            return await self._refuse_once(node, once, encode(error_of(refused), session.protocol))
        assert replies is not None, "nothing was watched"
        return replies[0]

    async def _refuse_once(self, node: Node, once: Once, answer: bytes) -> Raw:
        """Answer a named call with a refusal, unless it has another answer already."""
        for attempt in range(ATTEMPTS_MAX):
            kept = kept_answer(await write(node, refusal(answer), name_of(once, attempt)))
            if kept is not None:
                return kept
        return Raw(answer)  # no attempt is left that could still do it

    def _begin_in_turn(self, transaction: Transaction, then: Then) -> None:
        """Carry a transaction out, together with others that wait for the same keys."""
        if transaction.watched or not transaction.writes:
            self._rounds.begin(transaction, then)
            return
        place = (id(transaction.node), frozenset(transaction.keys), transaction.protocol)
        waiting = self._waiting.get(place)
        if waiting is None:
            self._waiting[place] = []
            self._rounds.begin(transaction, partial(self._leave, place, then))
        else:
            waiting.append((transaction, then))

    def _leave(self, place: Any, then: Then, outcome: Answered | Exception) -> None:
        """The transaction at a place has ended: carry out those that wait, as many at once as may go together."""
        waiting = self._waiting[place]
        if waiting:
            some, self._waiting[place] = waiting[:_TOGETHER_MAX], waiting[_TOGETHER_MAX:]
            whole = some[0][0]._replace(calls=[call for transaction, _ in some for call in transaction.calls])
            self._rounds.begin(whole, partial(self._leave, place, partial(self._divide, some)))
        else:
            del self._waiting[place]
        then(outcome)

    def _divide(self, some: _Waiting, outcome: Answered | Exception) -> None:
        """End transactions that went together. If they were refused, nothing was done, and each goes alone."""
        if isinstance(outcome, Answered):
            rest = iter(outcome.replies or ())
            for transaction, then in some:
                then(Answered([next(rest) for _ in transaction.calls], outcome.revision))
        elif len(some) > 1 and isinstance(outcome, Rejected | Refusal):
            self._one_by_one(deque(some))
        else:
            for _, then in some:
                then(outcome)

    def _one_by_one(self, rest: deque[tuple[Transaction, Then]]) -> None:
        """At once, they would change the same keys and make each other try again."""
        transaction, then = rest.popleft()

        def end(outcome: Answered | Exception) -> None:
            if rest:
                self._one_by_one(rest)
            then(outcome)

        self._rounds.begin(transaction, end)


def _transaction(node: Node, session: Session, calls: Sequence[Call], watched: Mapping[bytes, State]) -> Transaction:
    """Raises BadRequest or TooLarge for a key."""
    keys = list(dict.fromkeys([*watched, *[key for call in calls for key in call.keys]]))
    for key in keys:
        commands.check_key(key)
    writes = any(call.writes for call in calls)
    level = LINEARIZABLE if writes or watched else session.level
    visitor = None if session.login is None else session.login.visitor
    rights = None if visitor is None else visitor.rights
    return Transaction(node, calls, keys, writes, watched, level, session.protocol, rights=rights)


def _end(session: Session, then: Then, outcome: Answered | Exception) -> None:
    if isinstance(outcome, Answered):
        session.revision = max(session.revision, outcome.revision)
    then(outcome)


def _settle(answered: asyncio.Future[Answered], outcome: Answered | Exception) -> None:
    """Unless the client has gone."""
    if answered.done():
        return
    if isinstance(outcome, Exception):
        answered.set_exception(outcome)
    else:
        answered.set_result(outcome)


def _as_one_command(
    calls: Sequence[Call], watched: Mapping[bytes, State], in_use: int
) -> tuple[commands.Command, Callable[[list[Any]], list[Reply]]] | None:
    """With what makes the answers of its results. None: a call must look first, or is refused, which the others must
    survive.
    """
    try:
        plans = [plan for call in calls if (plan := call.plan()) is not None and not plan.is_conditional]
        if len(plans) < len(calls):
            return None
        operations, places = _without_repeated_reads([plan.operations() for plan in plans])
        compares = [compare(key, state, in_use) for key, state in watched.items()]
        command = commands.txn(compares, operations)
    except (Refusal, Rejected):
        return None

    def replies_from(results: list[Any]) -> list[Reply]:
        views: dict[tuple[int, ...], View] = {}  # commands that read the same hash decode it once
        replies = []
        for call, plan, own in zip(calls, plans, places, strict=True):
            found = [results[place] for place in own]
            if isinstance(plan, Look) and call.act is not None:
                if own not in views:
                    views[own] = View(dict(zip(plan.keys, found, strict=True)), wall_ms())
                replies.append(answer_of(call.act, views[own]))
            else:
                replies.append(plan.answer_from(found))
        return replies

    return command, replies_from


def _without_repeated_reads(parts: list[list[commands.Op]]) -> tuple[list[commands.Op], list[tuple[int, ...]]]:
    """The operations of all parts, in which a key is not read again unless it was changed, and for each part the
    positions of its results.
    """
    operations: list[commands.Op] = []
    reads: dict[bytes, int] = {}

    def place_of(operation: commands.Op) -> int:
        kind, key = operation[:2]
        if kind != commands.GET:
            reads.pop(key, None)
        elif reads.setdefault(key, len(operations)) < len(operations):
            return reads[key]
        operations.append(operation)
        return len(operations) - 1

    return operations, [tuple(map(place_of, part)) for part in parts]
