"""A transaction that must look before it writes, with all that it knows until it ends. It asks no node."""

from __future__ import annotations

import random
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

from vaultdb import limits
from vaultdb.api.access.rights import Rights
from vaultdb.api.node.node import Node
from vaultdb.api.requests.levels import STALE, Level
from vaultdb.api.requests.once import Once
from vaultdb.api.requests.results import Versioned, WriteResult
from vaultdb.api.resp.replies import Raw, Refusal, Reply, error_of
from vaultdb.api.resp.views import Call, State, TimeWanted, View
from vaultdb.api.scripts.jobs import Done, Job, Outcome, Wanted
from vaultdb.clock import wall_ms
from vaultdb.errors import Rejected
from vaultdb.kv import commands


class Transaction(NamedTuple):
    """What one client has carried out as one step."""

    node: Node
    calls: Sequence[Call]
    keys: list[bytes]
    writes: bool
    watched: Mapping[bytes, State]
    level: Level
    protocol: int
    once: Once | None = None
    """Its name, if it is carried out once, however often it is sent. It has one call then."""
    rights: Rights | None = None
    """The rights of its token, which `node` enforces."""


class Answered(NamedTuple):
    replies: list[Reply] | None
    """None: a watched key has changed."""
    revision: int = 0


Then = Callable[[Answered | Exception], None]
"""Called once, later. Rejected or Refusal: nothing was done."""


class Work:
    """A transaction under way."""

    __slots__ = (
        "attempt", "found", "fresh", "is_alone", "is_script", "keys", "listed", "log_ms", "now_ms", "replies",
        "requests", "runs", "seed", "subscribers", "then", "transaction",
    )  # fmt: skip

    def __init__(self, transaction: Transaction, then: Then) -> None:
        self.transaction = transaction
        self.then = then
        self.keys = transaction.keys
        self.is_script = any(call.is_script for call in transaction.calls)
        self.requests: list[Sequence[bytes]] = []
        """The calls, for the process of scripts."""
        self.attempt = 0
        # A write fails if what it was computed from was old, so a look at this node's own state will do at first.
        self.fresh = STALE if transaction.writes and not transaction.watched else transaction.level
        self.is_alone = False
        """It shares no messages, since it could not be read together with others."""
        self.found: dict[bytes, Versioned | None] = {}
        self.seed = random.getrandbits(31)
        self.begin()

    def begin(self) -> None:
        """Before each attempt. While a script only learns more keys, its time stands still, and its random numbers are
        the same: otherwise a key that is named by them would be another one in each run.
        """
        self.now_ms = wall_ms()
        self.log_ms: int | None = None
        self.listed: dict[bytes, list[bytes]] = {}
        self.subscribers: dict[bytes, int] = {}
        self.runs = 0
        """The number of times that something was missing."""
        self.replies: list[Reply] | None = None
        """Those of a transaction that has changed nothing, until it is certain that it has read the latest state."""

    def job(self, *, has_subscribers: bool) -> Job:
        transaction = self.transaction
        return Job(
            self.requests, self.found, self.now_ms, self.log_ms, transaction.protocol, self.listed, self.seed,
            transaction.node.commands_in_use, self.subscribers if has_subscribers else None,
            None if transaction.rights is None else transaction.rights[:2],
        )  # fmt: skip

    def carry_out(self, count_subscribers: Callable[[bytes], int]) -> Outcome:
        """The same as the process of scripts does with the job. Raises Rejected."""
        view = View(self.found, self.now_ms, self.log_ms, self.transaction.node.commands_in_use)
        view.count_subscribers = count_subscribers
        try:
            return Done([_answer(call, view) for call in self.transaction.calls], view.transaction())
        except TimeWanted:
            return Wanted(time=True)


def _answer(call: Call, view: View) -> Reply:
    assert call.act is not None, "scripts have a process of their own"
    return answer_of(call.act, view)


def answer_of(act: Callable[..., Reply], *arguments: View) -> Reply:
    """A command that is refused is no reason to refuse the others."""
    try:
        return act(*arguments)
    except (Refusal, Rejected) as refusal:
        return error_of(refusal)


def if_unchanged(work: Work) -> commands.Command:
    """Changes nothing, and tells whether every key is as it was read."""
    return [commands.TXN, View(work.found, 0, None, work.transaction.node.commands_in_use).compares(), [], []]


# Transactions with a name.


def name_of(once: Once, attempt: int) -> Once:
    """Each attempt is a write of its own, since one that came too late is remembered as well."""
    return once.nth(attempt) if attempt else once


def with_answer(command: commands.Command, answer: bytes) -> commands.Command:
    """The same transaction, whose result also has the answer to the client."""
    kind, compares, operations, otherwise = command
    return [kind, compares, [*operations, *_telling(answer)], otherwise]


def refusal(answer: bytes) -> commands.Command:
    """Changes nothing. Its name then stands for this answer, also for a transaction that is still under way."""
    never = [limits.ANSWER_KEY, commands.EXISTS, commands.EQUAL, True]
    return [commands.TXN, [never], [], _telling(answer)]


def kept_answer(result: WriteResult) -> Raw | None:
    """None: the keys had changed, and nothing was done."""
    if not result.body[1]:
        return None
    *_, (answer, _), _ = result.body[1]
    return Raw(answer)


def _telling(answer: bytes) -> list[list[Any]]:
    key = limits.ANSWER_KEY
    return [[commands.PUT, key, answer], [commands.GET, key], [commands.DELETE, key]]
