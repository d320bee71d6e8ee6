"""Plants violations between clients and nodes, to show that a run would find them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace

from bench.chaos.asking import Request, Told, Way
from bench.chaos.past import ReadThen
from bench.chaos.reads import Read
from bench.chaos.record import Record
from bench.chaos.writes import Increment
from bench.checkers.history import Comparison, Telling
from bench.checkers.watches import CHANGE

_SHARE = 0.2


class _Planted(Way):
    def __init__(self, way: Way) -> None:
        super().__init__(way.addresses, way.generator)
        self._way = way

    async def close(self) -> None:
        await self._way.close()


class StaleReads(_Planted):
    """Answers some linearizable reads with an earlier answer, as a cache that is never invalidated would."""

    def __init__(self, way: Way) -> None:
        super().__init__(way)
        self._known: dict[Request, Told] = {}

    async def ask(self, request: Request) -> Told:
        if not isinstance(request, Read) or request.level.name != "linearizable":
            return await self._way.ask(request)
        if request not in self._known or self.generator.random() > _SHARE:
            self._known[request] = await self._way.ask(request)
        return self._known[request]


class DoubleIncrements(_Planted):
    """Sends some increments twice, without a name that marks the second one as a repeat."""

    async def ask(self, request: Request) -> Told:
        if isinstance(request, Increment) and self.generator.random() < _SHARE:
            await self._way.ask(request)
        return await self._way.ask(request)


class ConfusedPast(_Planted):
    """Answers reads of an earlier revision with the state of a still earlier one, and leaves changes out of the
    history of keys and of differences, as a search that passes over a change would.
    """

    async def ask(self, request: Request) -> Told:
        if isinstance(request, ReadThen):
            told = await self._way.ask(replace(request, revision=request.revision * 2 // 3))
            return told._replace(revision=request.revision)
        told = await self._way.ask(request)
        if isinstance(told.answer, Telling):
            return told._replace(answer=replace(told.answer, changes=told.answer.changes[1:]))
        if isinstance(told.answer, Comparison):
            return told._replace(answer=replace(told.answer, differences=told.answer.differences[1:]))
        return told


PLANTED: Mapping[str, type[_Planted]] = {"http": StaleReads, "native": DoubleIncrements, "threads": ConfusedPast}
"""The planted bug by way of access. With "client" it is a change that `lose_change` hides from the watcher."""
_TOLD = {
    "stale reads": "had been seen before it began",
    "increments that are sent twice": "nobody asked for that",
    "a change that a watcher is not told": "over client: reliable",
    "an earlier state in the place of another": "was right at revision",
    "a history without a change": "the history of",
    "differences without a key": "the differences between",
}
"""Each planted bug, with words from the sentence that reports it."""


def planted(name: str, way: Way) -> Way:
    return PLANTED[name](way) if name in PLANTED else way


def lose_change(record: Record) -> None:
    """Removes one change from the middle of what the watcher was told."""
    frames = max((watching.frames for watching in record.watchings[0]), key=len)
    changes = [at for at, frame in enumerate(frames) if frame.kind == CHANGE]
    del frames[changes[len(changes) // 2]]


def missed(sentences: Sequence[str]) -> list[str]:
    """Returns the planted bugs that no checker reported."""
    return [what for what, words in _TOLD.items() if not any(words in sentence for sentence in sentences)]
