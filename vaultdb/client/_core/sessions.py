"""Assigns each write a WriteId, so that it can be retried without happening twice. This module does no I/O.

A WriteId is a session and a sequence number in it. The numbers of a session's unanswered writes must lie within
limits.SESSION_WINDOW. A slow write would therefore block later ones, so those continue in another session, which is
kept for reuse. The server expires a session some time after its last write; it need not be closed.

Every method is thread-safe, and may be called from a signal handler or finalizer that interrupts another one.
"""

from __future__ import annotations

import itertools
import threading
from collections import deque
from dataclasses import dataclass, field

from vaultdb import limits
from vaultdb.client._core.requests import WriteId

_PRIVATE = "/own/"


@dataclass(slots=True, eq=False)
class _WriteSession:
    id: str
    next: int = 1
    pending: dict[int, int] = field(default_factory=dict)
    """The unanswered writes, in ascending order. Each item maps a write's first sequence number to the count of numbers
    that the write uses.
    """

    def claim(self, count: int) -> WriteId | None:
        lowest = next(iter(self.pending), self.next)
        if self.next + count - lowest > limits.SESSION_WINDOW:
            return None
        write_id = WriteId(self.id, self.next, lowest)
        self.pending[self.next] = count
        self.next += count
        return write_id


class SessionPool:
    """The write sessions of one client in one process. A forked child creates its own pool."""

    def __init__(self, client: str) -> None:
        """`client` must be a globally unique id."""
        self._client = client
        self._lock = threading.RLock()
        self._is_claiming = False
        self._sessions: list[_WriteSession] = []
        self._opened = 0
        self._private_count = itertools.count()
        self._released: deque[WriteId] = deque()

    def claim(self, count: int = 1) -> WriteId | str:
        """Reserve `count` sequence numbers, and return the WriteId.

        If no session has room, return an idempotency key instead. The caller then opens a session with that key, and
        passes both to `opened`.
        """
        with self._lock:
            if self._is_claiming:  # a signal handler has interrupted a claim in this thread
                return f"{self._client}{_PRIVATE}{next(self._private_count)}"
            self._is_claiming = True
            try:
                self._apply_releases()
                for session in self._sessions:
                    if write_id := session.claim(count):
                        return write_id
                return f"{self._client}/{self._opened}"  # concurrent callers get the same key, and so share the session
            finally:
                self._is_claiming = False

    def opened(self, key: str, session: str, count: int = 1) -> WriteId | str:
        """Register the session that was opened with the idempotency key `key`, and reserve `count` sequence numbers.
        Returns their WriteId, or another idempotency key if yet another session must be opened.
        """
        if _PRIVATE in key:
            return WriteId(session, 1, 1)
        with self._lock:
            if key == f"{self._client}/{self._opened}":
                self._opened += 1
                self._sessions.append(_WriteSession(session))
        return self.claim(count)

    def release(self, write_id: WriteId) -> None:
        """Mark a write as finished or abandoned. The server will soon reject any delayed attempt with this id."""
        self._released.append(write_id)

    def forget(self, session: str) -> None:
        """Drop a session that the server no longer knows."""
        with self._lock:
            self._sessions = [one for one in self._sessions if one.id != session]

    def _apply_releases(self) -> None:
        while self._released:
            write_id = self._released.popleft()
            for session in self._sessions:
                if session.id == write_id.session:
                    session.pending.pop(write_id.sequence, None)
