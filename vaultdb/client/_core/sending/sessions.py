"""Assigns each write a WriteId, so that it can be retried without happening twice. This module does no I/O.

A WriteId is a session and a sequence number in it. The numbers of a session's unanswered writes must lie within
limits.SESSION_WINDOW. A slow write would therefore block later ones, so those continue in another session, which is
kept for reuse. If a session is not closed, the server expires it some time after its last write.

A write that the client has abandoned without learning its outcome may still be on its way. A node refuses it once the
session has executed a command whose `lowest` is above the write's numbers. Such a command is a *fence*. A later write
to the same key is usually its own fence; if it is not, it has to wait for one.

Every method is thread-safe, and may be called from a signal handler or finalizer that interrupts another one.
"""

from __future__ import annotations

import itertools
import threading
from collections import deque
from dataclasses import dataclass, field

from vaultdb import limits
from vaultdb.client._core.requests import WriteId, WriteRequest
from vaultdb.client._core.sending.order import RANGES, written_keys

_PRIVATE = "/own/"


@dataclass(slots=True, eq=False)
class Claim:
    """The sequence numbers of one write. It exists before they are reserved, so an interrupt cannot lose them."""

    count: int = 1
    id: WriteId | None = None
    undecided: WriteRequest | None = None
    """The write, for as long as it may still take effect."""


@dataclass(slots=True, eq=False)
class _WriteSession:
    id: str
    next: int = 1
    pending: dict[int, int] = field(default_factory=dict)
    """The unanswered writes, in ascending order. Each item maps a write's first sequence number to the count of numbers
    that the write uses.
    """

    def claim(self, claim: Claim, lowest_min: int = 1) -> WriteId | None:
        lowest = next(iter(self.pending), self.next)
        if self.next + claim.count - lowest > limits.SESSION_WINDOW or lowest < lowest_min:
            return None
        claim.id = WriteId(self.id, self.next, lowest)
        self.pending[self.next] = claim.count
        self.next += claim.count
        return claim.id


class SessionPool:
    """The write sessions of one client in one process. A forked child creates its own pool."""

    def __init__(self, client: str) -> None:
        """Create an empty pool. `client` is a globally unique id, from which the idempotency keys for opening sessions
        are derived.
        """
        self._client = client
        self.lock = threading.RLock()
        self._is_claiming = False
        self._sessions: list[_WriteSession] = []
        self._opened = 0
        self._private_count = itertools.count()
        self._released: deque[Claim] = deque()
        self.release = self._released.append
        """Ends a claim, so that the session's lowest awaited number can advance. An interrupt cannot prevent that."""
        self._abandoned: dict[str, dict[str | None, int]] = {}
        """The writes that the client gave up on without learning their outcome, by session and then by key. The value
        is the sequence number that follows the write. Nodes refuse the write once the session has executed a command
        whose `WriteId.lowest` is at least that number.
        """

    @property
    def is_empty(self) -> bool:
        return not self._sessions

    def claim(self, claim: Claim) -> WriteId | str:
        """Reserve the claim's sequence numbers, and return the WriteId.

        If no session has room, return an idempotency key instead. The caller then opens a session with that key, and
        passes both to `opened`.
        """
        with self.lock:
            if self._is_claiming:  # a signal handler has interrupted a claim in this thread
                return f"{self._client}{_PRIVATE}{next(self._private_count)}"
            self._is_claiming = True
            try:
                self._apply_releases()
                for session in self._sessions:
                    if write_id := session.claim(claim):
                        return write_id
                return f"{self._client}/{self._opened}"  # concurrent callers get the same key, and so share the session
            finally:
                self._is_claiming = False

    def opened(self, key: str, session: str, claim: Claim) -> WriteId | str:
        """Register the session that was opened with the idempotency key `key`, and reserve the claim's numbers.
        Returns their WriteId, or another idempotency key if yet another session must be opened.
        """
        if _PRIVATE in key:
            claim.id = WriteId(session, 1, 1)
            return claim.id
        with self.lock:
            if key == f"{self._client}/{self._opened}":
                self._opened += 1
                self._sessions.append(_WriteSession(session))
        return self.claim(claim)

    def forget(self, session: str) -> None:
        """Drop a session that the server no longer knows."""
        with self.lock:
            self._sessions = [one for one in self._sessions if one.id != session]
            self._abandoned.pop(session, None)

    def take_idle(self) -> list[str]:
        """Remove and return the sessions whose writes all have a known outcome, so that they can be closed."""
        with self.lock:
            if self._is_claiming:
                return []
            self._is_claiming = True
            try:
                self._apply_releases()
                idle = [one.id for one in self._sessions if not one.pending and one.id not in self._abandoned]
                self._sessions = [one for one in self._sessions if one.id not in idle]
                return idle
            finally:
                self._is_claiming = False

    def _note_abandoned(self, claim: Claim) -> None:
        """If the write of a released claim may still take effect, record that."""
        if claim.undecided is not None and claim.id is not None:
            for key in written_keys(claim.undecided):
                ends = self._abandoned.setdefault(claim.id.session, {})
                ends[key] = max(claim.id.sequence + claim.count, ends.get(key, 0))

    def needed_fence(self, request: WriteRequest, write_id: WriteId | None) -> tuple[str, int] | None:
        """Check whether an earlier write to the keys of `request`, whose outcome is unknown, could still take effect
        after it. If so, the client must first send a fence, a command that makes the nodes refuse the earlier write.

        Return the session of the fence and the sequence number below which it must refuse writes, or None if no fence
        is needed.
        """
        if not self._released and not self._abandoned:
            return None
        keys = written_keys(request)
        with self.lock:
            for claim in self._released.copy():
                self._note_abandoned(claim)
            for session, ends in [*self._abandoned.items()] if keys else ():
                end = max(ends.values() if RANGES in keys else [ends.get(key, 0) for key in (RANGES, *keys)], default=0)
                if end > (write_id.lowest if write_id is not None and write_id.session == session else 0):
                    return session, end
        return None

    def claim_fence(self, session: str, lowest: int, claim: Claim) -> WriteId | None:
        """Reserve the sequence number for a fence, a command that makes the nodes refuse the session's writes numbered
        below `lowest`.

        Returns None while such writes are still in flight, since the fence would discard their results, or while the
        session has no room.
        """
        with self.lock:
            if self._is_claiming:
                return None
            self._is_claiming = True
            try:
                self._apply_releases()
                for one in self._sessions:
                    if one.id == session:
                        return one.claim(claim, lowest)
                return WriteId(session, lowest, lowest)  # the private session of a signal handler
            finally:
                self._is_claiming = False

    def executed(self, write_id: WriteId) -> None:
        """Record that the state machine has executed a command. From then on, the nodes refuse the session's writes
        that are numbered below the command's `lowest`.
        """
        if write_id.session in self._abandoned:
            with self.lock:
                ends = self._abandoned.get(write_id.session, {})
                for key in [key for key, end in [*ends.items()] if end <= write_id.lowest]:
                    ends.pop(key, None)
                if not ends:
                    self._abandoned.pop(write_id.session, None)

    def _apply_releases(self) -> None:
        while self._released:
            if (claim := self._released[0]).undecided is not None:
                self._note_abandoned(claim)
            for session in self._sessions:
                if claim.id is not None and session.id == claim.id.session:
                    session.pending.pop(claim.id.sequence, None)
            del self._released[0]
