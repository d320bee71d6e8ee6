"""Keeps the clients that a program never closes from filling the cluster's table of sessions.

A dropped client leaves its sessions to the next client that this process creates for the same nodes. That takes no
request, lock or thread, so it is safe in a finalizer. Whatever sessions remain are closed when the program exits.
"""

from __future__ import annotations

import atexit
import sys
from collections.abc import Callable
from contextlib import closing, suppress
from typing import Any, NamedTuple
from weakref import WeakValueDictionary

from vaultdb.client._core.runtime import forks
from vaultdb.client._core.sending.executor import CLOSE_TIMEOUT_S, SESSION_TTL_MS, RequestExecutor
from vaultdb.client._core.sending.sessions import SessionPool
from vaultdb.client._core.steps import run
from vaultdb.client._transport import in_memory
from vaultdb.client._transport.blocking_connections import BlockingConnectionPool, seconds_until
from vaultdb.net.tokens import TokenSource
from vaultdb.runtime import clock


class _Sessions(NamedTuple):
    """The sessions of one client, and what is needed to close them."""

    pool: SessionPool
    addresses: list[tuple[str, int]]
    trust: Any
    login: TokenSource
    dropped_ns: int

    @property
    def has_expired(self) -> bool:
        return in_memory.clock_of(self.addresses[0][0])() - self.dropped_ns > SESSION_TTL_MS * clock.NS_PER_MS


_spare: dict[tuple[int, frozenset[tuple[str, int]]], list[_Sessions]] = {}
"""The sessions of dropped clients, by process and addresses."""
_owners: WeakValueDictionary[int, SessionOwner] = WeakValueDictionary()


class SessionOwner:
    """Lives for as long as a client, or one that is derived from it with `using`.

    The executor may live longer, as in a mirror. It then shares its pool with the next client, which is safe because a
    pool never hands out a sequence number twice.
    """

    def __init__(self, addresses: list[tuple[str, int]], trust: Any, login: TokenSource) -> None:
        pool = None
        with suppress(LookupError):
            while (spare := _spare[forks.process(), frozenset(addresses)].pop()).has_expired:
                pass
            pool = spare.pool
        self._access = addresses, trust, login
        self.executor = RequestExecutor(
            addresses, login=login, age_ns=in_memory.clock_of(addresses[0][0]), sessions=pool
        )
        _owners[id(self)] = self

    def give_up(self) -> None:
        """Make the sessions available to other clients, unless they belong to the parent of this process."""
        if hasattr(self, "executor") and (pool := self.executor.open_sessions()):
            spare = _Sessions(pool, *self._access, self.executor.proofs.now_ns())
            _spare.setdefault((forks.process(), frozenset(spare.addresses)), []).append(spare)

    def __del__(self, is_finalizing: Callable[[], bool] = sys.is_finalizing) -> None:
        if not is_finalizing():  # By then, the sessions are closed and this module's names may be gone.
            self.give_up()


@atexit.register
def _close_all() -> None:
    """Close the idle sessions of this process, within one time limit for all of them."""
    deadline_ns = clock.deadline_after_ms(1000 * CLOSE_TIMEOUT_S)
    for reference in _owners.valuerefs():
        if (owner := reference()) is not None:
            owner.give_up()
    for spare in [one for (process, _), some in _spare.copy().items() if process == forks.process() for one in some]:
        if (left_s := seconds_until(deadline_ns)) > 0 and not spare.has_expired:
            executor = RequestExecutor(spare.addresses, login=spare.login, sessions=spare.pool)
            with closing(BlockingConnectionPool(spare.trust, spare.login)) as connections:
                run(executor.close_sessions(left_s), connections)
