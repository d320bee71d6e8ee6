"""Sessions, in which a client numbers its commands, and results are stored until the client acknowledges them.

A session expires when it has been idle for its TTL. To save writes, the time of its last use is updated only when the
stored one is older than an eighth of the TTL, and the deadline is extended by that much. A session therefore never
expires early, and at most an eighth late.
"""

from __future__ import annotations

from vaultdb import limits
from vaultdb.kv.commands import INTEGER_MAX
from vaultdb.kv.encoding import rows
from vaultdb.kv.encoding.rows import SessionRow
from vaultdb.kv.failures import SESSION_EXISTS, SESSION_NOT_FOUND, TOO_MANY, CommandFailed
from vaultdb.kv.state.deadlines import DeadlineIndex
from vaultdb.kv.state.overlay import ReplicatedState

_SLACK_FRACTION = 8
BLIND_DELETES_MAX = 8
"""The most needless deletes that are accepted in order to avoid a range scan.

When a client acknowledges a range of sequence numbers, a delete is issued for each number without checking that it has
a stored result. If more than this many numbers may have no result, a range scan finds the stored results instead.
"""
_CACHED_MAX = 10_000


class _CachedSession:
    """A cached session record, with what is known about its stored results, which saves lookups."""

    def __init__(self, name: bytes, row: SessionRow, first_unused: int) -> None:
        self.answers_prefix = rows.answers_prefix(name)
        self.first_unused = first_unused
        """No result exists yet for this sequence number or any higher one, so those need not be looked up."""
        self.answer_count = 0
        """A lower bound of the number of stored results. It may be slightly out of date."""
        self.update(row)

    def update(self, row: SessionRow) -> None:
        """Replace the cached session record with `row`."""
        self.row = row
        self.used_until_ms = row.used_ms + _slack_ms(row)
        """Until the state's clock reaches this time, a use of the session need not update its stored time of last
        use.
        """
        self.first_unused = max(self.first_unused, row.lowest)


class SessionTable:
    """Manages sessions and their stored results. Methods raise CommandFailed before they change anything."""

    def __init__(self, state: ReplicatedState, deadlines: DeadlineIndex) -> None:
        self._state = state
        self._deadlines = deadlines
        self._cache: dict[bytes, _CachedSession] = {}

    def reload(self) -> None:
        """Discard the cache, because the stored sessions were changed without going through this object."""
        self._cache.clear()

    def open(self, name: bytes, ttl_ms: int) -> None:
        if self._state.row(rows.session(name)) is not None:
            raise CommandFailed(SESSION_EXISTS)
        if self._state.count(rows.SESSIONS) >= limits.SESSIONS_MAX:
            raise CommandFailed(TOO_MANY)
        self._state.add_to_count(rows.SESSIONS, 1)
        self._put(name, None, SessionRow(ttl_ms, self._state.clock_ms))

    def renew(self, name: bytes) -> None:
        session = self._get(name).row
        self._put(name, session, session._replace(used_ms=self._state.clock_ms))

    def end(self, name: bytes, answers: list[bytes]) -> None:
        """End the session and delete its stored results. `answers` holds their storage keys, from `answer_rows`."""
        session = self._get(name).row
        del self._cache[name]
        for row in (*answers, rows.session(name)):
            self._state.set_row(row, None)
        self._state.add_to_count(rows.SESSIONS, -1)
        self._deadlines.remove(rows.SESSIONS, _deadline_ms(session), name)

    def look_up(self, name: bytes, sequence: int) -> tuple[SessionRow, bytes | None]:
        """Return the session, and the encoded result of its command `sequence`, or None if no result is stored."""
        cached = self._get(name)
        is_new = sequence >= cached.first_unused
        return cached.row, None if is_new else self._state.row(rows.answer(name, sequence))

    def store_answer(self, name: bytes, sequence: int, answer: bytes) -> None:
        """Store the result of a command whose session was just looked up, unless the command ended the session."""
        if not self._state.has_removed(rows.session(name)):
            cached = self._get(name)
            cached.first_unused = max(cached.first_unused, sequence + 1)
            cached.answer_count += 1
            self._state.set_row(rows.answer(name, sequence), answer)

    def reserve(self, name: bytes, first: int, end: int, lowest: int) -> bytes | None:
        """Reserve the sequence numbers in [first, end) of the session `name` for commands that are about to be
        executed.

        `lowest` is the lowest sequence number that the client has not acknowledged. Return the prefix of the storage
        keys for the commands' results.

        Return None if the session is not cached, or if any of the numbers may already be used or is out of the allowed
        range. The caller must then check each command separately, with `look_up`.
        """
        cached = self._cache.get(name)
        if cached is None or lowest < 1:
            return None
        session = cached.row
        is_used = lowest > session.lowest or self._state.clock_ms > cached.used_until_ms
        lowest = max(lowest, session.lowest)
        if not max(cached.first_unused, lowest) <= first < end <= min(lowest + limits.SESSION_WINDOW, INTEGER_MAX + 1):
            return None
        if is_used:
            self.touch(name, session, lowest)
        cached.first_unused = end
        cached.answer_count += end - first
        return cached.answers_prefix

    def touch(self, name: bytes, session: SessionRow, lowest: int) -> None:
        """Record a use of the session, and delete the results below `lowest`, which the client has acknowledged."""
        if lowest > session.lowest:
            self._delete_answers_below(name, lowest)
        is_due = self._state.clock_ms - session.used_ms > _slack_ms(session)
        if is_due or lowest != session.lowest:
            used_ms = self._state.clock_ms if is_due else session.used_ms
            self._put(name, session, SessionRow(session.ttl_ms, used_ms, lowest))

    def _delete_answers_below(self, name: bytes, lowest: int) -> None:
        cached = self._get(name)
        first, last = cached.row.lowest, min(lowest, cached.first_unused)
        if last - first <= BLIND_DELETES_MAX + cached.answer_count:
            self._state.remove_rows(rows.numbered_keys(cached.answers_prefix, range(first, last)))
        else:
            self._state.remove_rows(self.answer_rows(name, lowest))
        cached.answer_count = max(0, cached.answer_count - (last - first))

    def _get(self, name: bytes) -> _CachedSession:
        cached = self._cache.get(name)
        if cached is None:
            row = self._state.row(rows.session(name))
            if row is None:
                raise CommandFailed(SESSION_NOT_FOUND)
            session = rows.parse_session(row)
            # The window only moves up, so no higher sequence number can have been used.
            cached = self._add_to_cache(name, session, session.lowest + limits.SESSION_WINDOW)
        return cached

    def _add_to_cache(self, name: bytes, session: SessionRow, first_unused: int) -> _CachedSession:
        if len(self._cache) >= _CACHED_MAX:
            del self._cache[next(iter(self._cache))]
        cached = self._cache[name] = _CachedSession(name, session, first_unused)
        return cached

    def _put(self, name: bytes, before: SessionRow | None, session: SessionRow) -> None:
        self._state.set_row(rows.session(name), session.packed())
        if before is None:
            self._add_to_cache(name, session, first_unused=session.lowest)
        else:
            self._get(name).update(session)
        deadline_ms = _deadline_ms(session)
        if before is not None:
            if _deadline_ms(before) == deadline_ms:
                return
            self._deadlines.remove(rows.SESSIONS, _deadline_ms(before), name)
        self._deadlines.add(rows.SESSIONS, deadline_ms, name)

    def answer_rows(self, name: bytes, below: int = 2**64 - 1) -> list[bytes]:
        """Return the storage keys of the session's results with sequence numbers under `below`.

        The list is empty if the session does not exist.
        """
        row = self._state.row(rows.session(name))
        if row is None:
            return []
        # Start at the lowest open number, not at 0, to avoid skipping over removed rows that are not compacted yet.
        start, end = rows.answer(name, rows.parse_session(row).lowest), rows.answer(name, below)
        return [key for key, _ in self._state.rows_in(start, end, limits.SESSION_WINDOW)]


def _slack_ms(session: SessionRow) -> int:
    return session.ttl_ms // _SLACK_FRACTION


def _deadline_ms(session: SessionRow) -> int:
    return session.used_ms + session.ttl_ms + _slack_ms(session)
