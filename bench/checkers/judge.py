"""Judges everything that the clients, watchers and lock holders of one store have recorded."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from bench.checkers import leases, locks, revisions, watches
from bench.checkers.history import Comparison, Holding, Operation, Telling
from bench.checkers.tellings import check as told_wrongly
from bench.checkers.violations import Violation
from bench.checkers.watches import Story


def judge(
    operations: Sequence[Operation],
    stories: Sequence[Story],
    holdings: Sequence[Holding] = (),
    late_ns_max: int | None = None,
    tellings: Sequence[Telling | Comparison] = (),
    silent: int = 0,
) -> list[Violation]:
    """Returns the violations in a history that began with an empty store.

    At least one story must cover every key (`start` and `end` empty) from the first revision on. The `history` of the
    stories is filled in here. For `late_ns_max` see `leases.check`, for `silent` `revisions.check`.
    """
    everything = [story for story in stories if not story.start and not story.end]
    frames = [frame for story in everything for watching in story.watchings for frame in watching.frames]
    account = revisions.check(operations, frames, silent=silent)
    leases.check(account, operations, late_ns_max)
    found = [*account.violations, *locks.check(holdings), *told_wrongly(account.past, tellings)]
    for story in stories:
        found += watches.violations(replace(story, history=account.changes))
    return found
