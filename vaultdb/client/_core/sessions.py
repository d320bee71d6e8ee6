"""Gives each write a name, so that it can be sent again without happening twice. Pure.

A client has sessions, in each of which its writes are numbered. The numbers of unanswered writes must lie close
together (limits.SESSION_WINDOW). A slow write would hold up all later ones, so these continue in another session, which
is kept for further use. The server forgets a session some time after its last write; there is nothing to close.

Every method may be called by several threads, and within a signal handler or finalizer that interrupts another one.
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
    """The number of sequence numbers of each unanswered write, by the first of them, in ascending order."""

    def claim(self, count: int) -> WriteId | None:
        lowest = next(iter(self.pending), self.next)
        if self.next + count - lowest > limits.SESSION_WINDOW:
            return None
        write_id = WriteId(self.id, self.next, lowest)
        self.pending[self.next] = count
        self.next += count
        return write_id


class SessionPool:
    """The names of one process. A forked child has its own."""

    def __init__(self, client: str) -> None:
        """`client` must be a name that no other client has."""
        self._client = client
        self._lock = threading.RLock()
        self._is_claiming = False
        self._sessions: list[_WriteSession] = []
        self._opened = 0
        self._private_count = itertools.count()
        self._released: deque[WriteId] = deque()

    def claim(self, count: int = 1) -> WriteId | str:
        """A name with `count` sequence numbers, or a key. In that case, first open a session under the key and pass
        both to `opened`.
        """
        with self._lock:
            if self._is_claiming:  # this interrupts a claim by the same thread
                return f"{self._client}{_PRIVATE}{next(self._private_count)}"
            self._is_claiming = True
            try:
                self._apply_releases()
                for session in self._sessions:
                    if write_id := session.claim(count):
                        return write_id
                return f"{self._client}/{self._opened}"  # all that ask now get the same key, and share the session
            finally:
                self._is_claiming = False

    def opened(self, key: str, session: str, count: int = 1) -> WriteId | str:
        """Like `claim`, after a session was opened for the key."""
        if _PRIVATE in key:
            return WriteId(session, 1, 1)
        with self._lock:
            if key == f"{self._client}/{self._opened}":
                self._opened += 1
                self._sessions.append(_WriteSession(session))
        return self.claim(count)

    def release(self, write_id: WriteId) -> None:
        """Release a name for whose answer nobody waits any more. The server will soon refuse a try that is still on its
        way.
        """
        self._released.append(write_id)

    def forget(self, session: str) -> None:
        """Forget a session, as the server has."""
        with self._lock:
            self._sessions = [one for one in self._sessions if one.id != session]

    def _apply_releases(self) -> None:
        while self._released:
            write_id = self._released.popleft()
            for session in self._sessions:
                if session.id == write_id.session:
                    session.pending.pop(write_id.sequence, None)
