"""Transactions that must look before they write: read, compute, and write if nothing has changed meanwhile, else again.

Those that begin at the same moment share their messages: one reads the keys of all, one gives all scripts to their
process, and one command makes the changes of all that share no keys. If that fails, each has a command of its own.

A script that reads a key which it has not declared runs again with that key. If that happens several times, it is
explored (scripts/running.py), so that the number of runs does not grow with the number of keys.
"""

from __future__ import annotations

import asyncio
import random
from collections import defaultdict
from collections.abc import Coroutine, Iterable, Sequence
from functools import partial
from typing import Any, NamedTuple

from vaultdb import limits
from vaultdb.api.access.rights import MESSAGE
from vaultdb.api.node.gathering import Gathering
from vaultdb.api.node.node import Keys, read_parts
from vaultdb.api.node.writes import Outcome as Written
from vaultdb.api.requests.levels import LINEARIZABLE, STALE, Level
from vaultdb.api.requests.results import Values, Versioned, WriteResult
from vaultdb.api.resp.listing import keys_like
from vaultdb.api.resp.messages import Messages
from vaultdb.api.resp.replies import Refusal, Reply, encode
from vaultdb.api.resp.transaction import (
    Answered,
    Then,
    Transaction,
    Work,
    if_unchanged,
    kept_answer,
    name_of,
    with_answer,
)
from vaultdb.api.resp.views import are_one_state, state_of
from vaultdb.api.scripts.jobs import Done, Explored, Job, Outcome, Refused, Wanted
from vaultdb.api.scripts.runner import ScriptProcess
from vaultdb.api.scripts.texts import Texts
from vaultdb.errors import Rejected, Unknown, VaultError
from vaultdb.kv import commands

TRY_AGAIN = "TRYAGAIN"
"""The first word of refusals that may not come another time. Redis has it too."""
ATTEMPTS_MAX = 64
_PATIENT_ATTEMPTS = 4
"""So many follow at once; later ones wait for a moment, a longer one each time, so that one of many gets through."""
_PAUSE_S = 0.001
_PAUSE_DOUBLINGS_MAX = 5
_TOGETHER_MAX = 64
"""Transactions that share a command."""
_RUNS_PER_EXPLORATION = 5
"""Other runs share their messages with the whole round, so they are cheaper for scripts that miss only a few keys."""
_RUNS_BEFORE_WAITING = 20
"""Only one script is explored at a time. Others continue with ordinary runs, and wait for it only after this many."""
_TOO_MUCH = f"ERR the keys have over {limits.REDIS_ANSWER_BYTES_MAX} bytes together; take fewer"


class _Change(NamedTuple):
    """What a transaction has come to."""

    work: Work
    replies: list[Reply]
    command: commands.Command


class Rounds:
    """Owns the transactions under way."""

    def __init__(self, messages: Messages, texts: Texts, scripts: ScriptProcess) -> None:
        self._messages = messages
        self._texts = texts
        self._scripts = scripts
        self._gathering: Gathering | None = None
        self._turn: list[Work] = []
        self._changes: list[_Change] = []
        """Those of one round that are still to be proposed."""
        self._together_max = _TOGETHER_MAX
        """Less while others often change the same keys."""
        self._explorations = 0
        """The number that are running or waiting."""
        self._tasks: set[asyncio.Task[None]] = set()

    def begin(self, transaction: Transaction, then: Then) -> None:
        self._add(Work(transaction, then))

    def spawn(self, story: Coroutine[Any, Any, None]) -> None:
        task = asyncio.ensure_future(story)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def _add(self, work: Work) -> None:
        """To the next round."""
        if self._gathering is None:
            self._gathering = Gathering(asyncio.get_running_loop(), self._begin_round)
        self._turn.append(work)
        self._gathering.soon()

    def _begin_round(self) -> None:
        turn, self._turn = self._turn, []
        groups: defaultdict[Any, list[Work]] = defaultdict(list)
        for work in turn:
            groups[id(work.transaction.node), work.fresh, work.is_script, work.is_alone and id(work)].append(work)
        for works in groups.values():
            self.spawn(self._round(works))

    async def _round(self, works: list[Work]) -> None:
        """One attempt of each. They read from the same node, at one level."""
        if self._messages.joining:
            await self._messages.joined()
        node, fresh, is_script = works[0].transaction.node, works[0].fresh, works[0].is_script
        if is_script:
            works = [work for work in works if work.requests or await self._find_texts(work)]
        try:
            parts = await read_all(node, [key for work in works for key in work.keys], fresh)
        except Exception as fault:  # noqa: BLE001  the clients must hear of it
            for work in works:
                if len(works) == 1:
                    work.then(fault)
                else:
                    work.is_alone = True
                    self._add(work)
            return
        found = iter([one for part in parts for one in part.found])
        works = [work for work in works if not self._take_values(work, found, parts)]
        self._propose()
        if is_script and works:
            outcomes: Sequence[Outcome | None] = await self._scripts.carry_out([*map(self._job, works)])
        else:
            outcomes = [None] * len(works)
        for work, outcome in zip(works, outcomes, strict=True):
            try:
                self._go_on(work, outcome or work.carry_out(self._count_subscribers), parts)
            except Exception as fault:  # noqa: BLE001  one client's bug must not hold up the others
                work.then(fault)
        self._propose()

    def _take_values(self, work: Work, values: Iterable[Versioned | None], parts: list[Values]) -> bool:
        """Whether the transaction has nothing more to compute."""
        before, work.found = work.found, dict(zip(work.keys, values, strict=False))
        watched = work.transaction.watched
        if watched and any(state_of(work.found[key]) != state for key, state in watched.items()):
            work.then(Answered(None))
            return True
        if work.replies is None or any(state_of(before[key]) != state_of(work.found[key]) for key in before):
            work.replies = None  # they are of an older state
            return False
        self._go_on(work, Done(work.replies, None), parts)
        return True

    def _go_on(self, work: Work, outcome: Outcome, parts: list[Values]) -> None:
        """`parts`: what was read."""
        assert not isinstance(outcome, Explored), "rounds do not explore"
        if isinstance(outcome, Refused):
            work.then(Refusal(outcome.reason))
        elif isinstance(outcome, Wanted):
            self.spawn(self._learn(work, outcome))
        elif outcome.command is not None or work.transaction.once is not None:
            self._changes.append(_Change(work, outcome.answers, outcome.command or if_unchanged(work)))
        elif work.fresh is not work.transaction.level:
            work.fresh, work.replies = work.transaction.level, outcome.answers
            self._add(work)
        elif work.fresh is not LINEARIZABLE or are_one_state(parts):
            work.then(Answered(outcome.answers))
        else:  # the keys may never have been like this together
            self._changes.append(_Change(work, outcome.answers, if_unchanged(work)))

    def _job(self, work: Work) -> Job:
        return work.job(has_subscribers=self._messages.has_subscribers)

    async def _learn(self, work: Work, wanted: Wanted) -> None:
        """Find out what was missing, and try again."""
        work.runs += 1
        may_explore = not self._explorations or work.runs >= _RUNS_BEFORE_WAITING
        explores = may_explore and not work.runs % _RUNS_PER_EXPLORATION
        self._explorations += explores
        try:
            if work.runs > _RUNS_PER_EXPLORATION * ATTEMPTS_MAX:
                raise Refusal(f"{TRY_AGAIN} the script used other keys each time that it ran; nothing was done")
            if wanted.time or explores:
                work.log_ms = await work.transaction.node.log_time_ms()
            if explores:
                await self._explore(work)
            else:
                work.keys = [*work.keys, *await self._look_up(work, wanted)]
        except Exception as fault:  # noqa: BLE001  the client must hear of it
            work.then(fault)
        else:
            self._add(work)
        finally:
            self._explorations -= explores

    async def _look_up(self, work: Work, wanted: Wanted) -> list[bytes]:
        """List the wanted patterns, count the wanted subscribers, and return the keys that must be read in addition."""
        keys = _with_next(work, wanted.keys)
        if len(work.found) + len(keys) + len(work.listed) > limits.COMMAND_OPERATIONS_MAX:
            raise Refusal(f"ERR the script uses over {limits.COMMAND_OPERATIONS_MAX} keys")
        for pattern in wanted.patterns:
            work.listed[pattern] = await keys_like(work.transaction.node, pattern, work.transaction.level)
        work.subscribers.update((channel, self._count_subscribers(channel)) for channel in wanted.channels)
        return keys

    async def _explore(self, work: Work) -> None:
        """Find all keys that the scripts read. This node's own state will do, since the next round reads them again."""
        job = self._job(work)
        room_bytes = limits.REDIS_ANSWER_BYTES_MAX

        async def fetch(wanted: Wanted) -> Job:
            nonlocal room_bytes
            keys = await self._look_up(work, wanted)
            values = [one for part in await read_all(work.transaction.node, keys, STALE) for one in part.found]
            room_bytes -= sum([len(one[0]) for one in values if one is not None])
            if room_bytes < 0:
                raise Refusal(_TOO_MUCH)
            found = dict(zip(keys, values, strict=True))
            work.found |= found
            listed = {pattern: work.listed[pattern] for pattern in wanted.patterns}
            subscribers = {channel: work.subscribers[channel] for channel in wanted.channels}
            return job._replace(requests=[], found=found, listed=listed, subscribers=subscribers)

        read = await self._scripts.explore(job, fetch)
        work.keys = list(dict.fromkeys([*work.transaction.keys, *(work.found if read is None else read)]))

    def _propose(self) -> None:
        """Make all changes of a round."""
        changes, self._changes = self._changes, []
        together: list[_Change] = []
        keys: set[bytes] = set()
        for change in changes:
            work = change.work
            is_first = not work.attempt and work.transaction.once is None and not _messages_of(change.command)
            own = [*work.keys, *[operation[1] for operation in change.command[2]]]  # not all written keys were read
            if is_first and len(together) < self._together_max and keys.isdisjoint(own):
                together.append(change)
                keys.update(own)
            else:
                self._write(*change)
        try:
            command = commands.txn(
                [compare for change in together for compare in change.command[1]],
                [operation for change in together for operation in change.command[2]],
            )
        except Rejected:  # there are none, or they are too large together
            self._write_each(together)
        else:
            together[0].work.transaction.node.propose([command], partial(self._on_written_together, together))

    def _write_each(self, changes: list[_Change]) -> None:
        for change in changes:
            self._write(*change)

    def _on_written_together(self, changes: list[_Change], outcomes: list[Written]) -> None:
        (outcome,) = outcomes
        if isinstance(outcome, WriteResult) and outcome.body[0]:
            self._together_max = min(self._together_max + 1, _TOGETHER_MAX)
            for work, replies, _ in changes:
                work.then(Answered(replies, outcome.revision))
        elif len(changes) == 1 or isinstance(outcome, Unknown):
            for work, replies, _ in changes:
                self._on_written(work, replies, outcomes)
        else:  # nothing was done
            self._together_max = max(1, self._together_max // 2)
            self._write_each(changes)

    def _write(self, work: Work, replies: list[Reply], command: commands.Command) -> None:
        """Make the changes of one. Messages are keys that are deleted at once, so that no read finds them."""
        transaction, once = work.transaction, None
        if transaction.once is not None:
            once = name_of(transaction.once, work.attempt)
            answer = encode(replies[0], transaction.protocol)
            if len(answer) > limits.ANSWER_BYTES_MAX:
                work.then(Refusal(f"ERR {limits.ANSWER_BYTES_MAX} bytes are the most that is kept of an answer"))
                return
            command = with_answer(command, answer)
        both = [command]
        if sent := _messages_of(command):
            both.append(commands.delete(sent))
        names = None if once is None else [once, None][: len(both)]
        transaction.node.propose(both, partial(self._on_written, work, replies), names)

    def _on_written(self, work: Work, replies: list[Reply], outcomes: list[Written]) -> None:
        outcome = outcomes[0]
        if isinstance(outcome, VaultError):
            work.then(outcome)
        elif work.transaction.once is not None and (answer := kept_answer(outcome)) is not None:
            work.then(Answered([answer], outcome.revision))
        elif outcome.body[0]:
            work.then(Answered(replies, outcome.revision))
        else:
            self._try_again(work)

    def _try_again(self, work: Work) -> None:
        """Others have changed the keys."""
        work.attempt += 1
        if work.attempt == ATTEMPTS_MAX:
            why = f"others changed the same keys {ATTEMPTS_MAX} times meanwhile; nothing was done"
            advice = "" if work.transaction.once is None else "; send it again under another name"
            work.then(Refusal(f"{TRY_AGAIN} {why}{advice}"))
            return
        work.fresh = work.transaction.level
        work.begin()
        doublings = min(work.attempt - _PATIENT_ATTEMPTS, _PAUSE_DOUBLINGS_MAX)
        if doublings > 0:
            asyncio.get_running_loop().call_later(random.random() * _PAUSE_S * 2**doublings, self._add, work)
        else:
            self._add(work)

    def _count_subscribers(self, channel: bytes) -> int:
        return len(self._messages.who_wants(channel))

    async def _find_texts(self, work: Work) -> bool:
        """Whether the scripts of a transaction are known."""
        try:
            work.requests = [(await self._texts.resolve(call)).request for call in work.transaction.calls]
        except Exception as fault:  # noqa: BLE001  the client must hear of it
            work.then(fault)
        return bool(work.requests)


def _with_next(work: Work, wanted: Sequence[bytes]) -> list[bytes]:
    """The keys that a script wants. If it has them from a list, it will want the next ones of that list too, so as many
    of these are added as have been read so far.
    """
    count = len(work.found) + len(wanted)
    room = min(count, limits.COMMAND_OPERATIONS_MAX - count - len(work.listed))
    for names in work.listed.values():
        if room > 0 and wanted and wanted[0] in names:
            at = names.index(wanted[0])
            wanted = [*wanted, *names[at : at + room]]
            break
    return [key for key in dict.fromkeys(wanted) if key not in work.found]


def _messages_of(command: commands.Command) -> list[bytes]:
    return [key for kind, key, *_ in command[2] if kind == commands.PUT and key.startswith(MESSAGE)]


async def read_all(node: Keys, keys: Sequence[bytes], level: Level) -> list[Values]:
    """All keys, in one or more parts. Raises Rejected, or Refusal when the values are too much for one answer."""
    parts = await read_parts(node, keys, level, limits.REDIS_ANSWER_BYTES_MAX)
    sizes_bytes = [0 if found is None else len(found[0]) for part in parts for found in part.found]
    if len(sizes_bytes) < len(keys) or sum(sizes_bytes) > limits.REDIS_ANSWER_BYTES_MAX:
        raise Refusal(_TOO_MUCH)
    return parts
