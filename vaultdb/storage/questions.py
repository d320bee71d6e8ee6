"""PAST: questions about earlier revisions, each answered by a search (past.py).

One slice of one question is done per turn of the loop, so the longest history holds up nobody. Each question has a view
of its own, so what is trimmed meanwhile still shows.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Any, NamedTuple

from vaultdb.kv.machine import Versioned
from vaultdb.storage import purge
from vaultdb.storage.engine import Engine
from vaultdb.storage.key_history import KeyHistory
from vaultdb.storage.past import Differences, Question, Search, Times, Value, Versions
from vaultdb.storage.past_kept import KeptRange, KeptValue, KeptVersions
from vaultdb.storage.past_keys import Keys
from vaultdb.storage.past_moment import Moment
from vaultdb.storage.walks import View
from vaultdb.wire import ipc

QUESTIONS_MAX = 16
"""Under way, one view each."""

_KINDS = {ipc.VALUE, ipc.VERSIONS, ipc.DIFFERENCES, ipc.MOMENT, ipc.KEYS}


def question_of(sender: bytes, message: Any) -> Question | None:
    """The PAST in a decoded message. None: it is none."""
    match message:
        case [
            ipc.PAST, int(instance_id), int(batch), int(min_index), int(min_revision), int(deadline_ns),
            int(what), bytes(start), bytes(end), int(revision), int(until), int(rows_max),
        ] if what in _KINDS:  # fmt: skip
            return Question(
                min_index, min_revision, deadline_ns, sender, instance_id, batch,
                what, start, end, revision, until, max(1, rows_max),
            )  # fmt: skip
    return None


class _UnderWay(NamedTuple):
    question: Question
    search: Search
    view: View
    oldest: int


class Past:
    """To be called only when nothing applied is unwritten."""

    def __init__(self, engine: Engine, reply: Callable[[bytes, list[Any]], None]) -> None:
        self._engine = engine
        self._reply = reply
        self._under_way: deque[_UnderWay] = deque()
        self._waiting: list[Question] = []
        """For the end of a purge."""

    @property
    def busy(self) -> bool:
        """There is work that waits for nothing."""
        return bool(self._under_way or self._waiting)

    def begin(self, question: Question) -> None:
        """Take up a question whose index and revision are applied."""
        current, oldest = self._engine.position().revision, self._engine.history.extent.oldest
        until = current if question.until < 0 else question.until
        if len(self._under_way) + len(self._waiting) >= QUESTIONS_MAX:
            self._answer(question, ipc.BUSY_VIEWS)
            return
        if self._engine.purges:
            self._waiting.append(question)
            return
        view = self._engine.view_with_history()
        kept = KeyHistory(view) if self._engine.retention.prefixes else None
        if question.what == ipc.MOMENT:
            self._under_way.append(_UnderWay(question, Moment(view, question, until, oldest, kept), view, oldest))
            return
        since = None if kept is None else kept.since(question.start, question.end)
        first = oldest if since is None else min(oldest, since + 1)
        for revision in (question.revision, until):
            gap = None if kept is None else kept.gap(revision)
            if gap is not None and revision < gap.next:
                first = max(first, gap.next + 1)
        if 0 <= question.revision < first - 1 or max(question.revision, until) > current:
            view.close()
            self._answer(question, first)
            return
        search = None if kept is None or since is None else self._kept_search(kept, since, question, until, view)
        if search is None:
            search = self._search(question, until, view, kept, since)
        self._under_way.append(_UnderWay(question, search, view, first))

    def _search(self, question: Question, until: int, view: View, kept: KeyHistory | None, since: int | None) -> Search:
        """A search in the history. `kept` supplies the values that are older than it."""
        recall = None if kept is None else kept.recall
        about = (view, question, until, self._engine.history.extent.oldest, self._present)
        match question.what:
            case ipc.VALUE:
                return Value(*about)
            case ipc.VERSIONS:
                return Versions(*about, None if kept is None or since is None else kept.at(question.start, since))
            case ipc.KEYS:
                return Keys(*about, recall)
        return Differences(*about, recall)

    def _kept_search(self, kept: KeyHistory, since: int, question: Question, until: int, view: View) -> Search | None:
        """A search in the changes that a rule keeps, if it tells more than one in the history, or is quicker. A rule
        by count may keep less than the history does.
        """
        oldest = self._engine.history.extent.oldest
        match question.what:
            case ipc.VALUE if since <= question.revision:
                value = KeptValue(kept, question)
                return value if value.is_known or question.revision < oldest - 1 else None
            case ipc.VERSIONS if since < oldest:
                versions = KeptVersions(kept, question, view)
                return versions if versions.unknown_until < oldest else None
            case ipc.KEYS if question.revision < oldest - 1:
                return KeptRange(kept, question, None, self._present)
            case ipc.DIFFERENCES if question.revision < oldest - 1:
                return KeptRange(kept, question, until, self._present)
        return None

    def advance(self, now_ns: int) -> None:
        """Do each turn's share: a slice of one question. Those whose deadline is over are forgotten."""
        if self._engine.purges:
            self._put_off(now_ns)
            return
        waiting, self._waiting = self._waiting, []
        for question in waiting:
            self.begin(question)
        if not self._under_way:
            return
        work = self._under_way.popleft()
        is_over = work.question.deadline_ns <= now_ns
        if not is_over and not work.search.advance():
            self._under_way.append(work)
            return
        if not is_over:
            self._finish(*work)
        work.view.close()

    def _finish(self, question: Question, search: Search, view: View, oldest: int) -> None:
        if isinstance(search, Versions | KeptVersions):
            oldest = max(oldest, search.known_from + 1)
        records = purge.records(view, question.start) if question.what in (ipc.VALUE, ipc.VERSIONS) else []
        times = Times(view)
        purges = [[revision, times.of(revision, clock_ms), by] for revision, clock_ms, by in records]
        self._answer(question, oldest, view.position, search.rows, search.next, purges)

    def _put_off(self, now_ns: int) -> None:
        """Ask all questions anew once the purge is over: their views have what is being erased."""
        questions = [*self._waiting, *(work.question for work in self._under_way)]
        self.close()
        self._waiting = [question for question in questions if question.deadline_ns > now_ns]

    def close(self) -> None:
        """Let go of the engine; what was not answered never will be."""
        while self._under_way:
            self._under_way.pop().view.close()

    def _present(self, key: bytes) -> Versioned | None:
        return self._engine.read([key])[0]

    def _answer(
        self,
        question: Question,
        oldest: int,
        position: tuple[int, int, int] | None = None,
        rows: list[Any] | None = None,
        rest: Any = None,
        purges: list[Any] | None = None,
    ) -> None:
        applied_index, revision, _ = position or self._engine.position()
        answer = [applied_index, revision, oldest, rows or [], rest, purges or []]
        self._reply(question.sender, [ipc.PAST_IS, question.instance_id, question.batch, *answer])
