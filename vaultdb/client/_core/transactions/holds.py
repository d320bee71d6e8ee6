"""Lets a transaction function that has lost a conflict hold the keys that it reads. This module does no I/O.

A commit with a hold that fails makes all nodes delay other writes to the keys that it compares, for at most
limits.READ_HOLD_MS (api/gateway/gate.py). The next commit with that hold passes those writes, and ends the hold if it
succeeds. Correctness never depends on a hold, because the nodes check every commit.
"""

from __future__ import annotations

import secrets
from contextlib import suppress
from functools import partial
from typing import Any
from weakref import WeakKeyDictionary

from vaultdb import limits
from vaultdb.client._core.calls import ClientCalls
from vaultdb.client._core.requests import Comparison, Get, NodeReply, Txn
from vaultdb.client._core.sending.executor import RequestExecutor
from vaultdb.client._core.steps import Steps
from vaultdb.client.codecs import BYTES
from vaultdb.errors import BadRequest, ChangeRefused, VaultError
from vaultdb.runtime.clock import NS_PER_S

_HOLD_S = limits.READ_HOLD_MS / 1_000
QUICK_S = 0.4 * _HOLD_S
"""A slower function gets no hold. Two runs must fit into one, because writes in flight may defeat the first."""
_TRIAL_INTERVAL_NS = 60 * NS_PER_S
_next_trial_ns: WeakKeyDictionary[RequestExecutor, int] = WeakKeyDictionary()
"""For each client whose cluster is too old to have holds, the time at which it tries one again."""


class HoldingCalls(ClientCalls[bytes]):
    """Sends the commits of one call of `transact` with a hold."""

    def __init__(self, executor: RequestExecutor) -> None:
        super().__init__(executor, BYTES)
        self.ordered_keys: set[str] = set()
        """The keys for which an earlier commit of the call has waited in the client's write order. Later writes to them
        may be waiting for the hold, so the commit must not wait for those.
        """
        self._id = secrets.randbits(63) or 1
        self._compared_key = ""

    def write(self, request: Any, *, once: bool = True) -> Steps[NodeReply]:
        """Send a commit by itself, because other writes in a batch could be waiting for the hold."""
        self._compared_key = request.compare[0].key or "\0"
        unordered = Txn((), [one for one in request.then if one.key not in self.ordered_keys])
        send = partial(self.executor.write, request._replace(hold=self._id), once=once)
        self.ordered_keys.update(one.key for one in request.then)
        return self.executor.write_order().run(unordered, self.timeout_s, send)

    def release(self, timeout_s: float) -> Steps[None]:
        """End the hold with a transaction that succeeds and does nothing. If that fails, the hold expires."""
        key = self._compared_key
        request = Txn([Comparison(key, "revision", ">=", 0)], (), [Get(key)], self._id)
        with suppress(VaultError):
            if key:
                yield from self.executor.read(request, min(timeout_s, _HOLD_S))


def may_hold(executor: RequestExecutor) -> bool:
    return executor.now_ns() >= _next_trial_ns.get(executor, 0)


def note_refusal(executor: RequestExecutor, error: VaultError) -> bool:
    """Return whether `error` shows that the cluster has no holds, and if so, remember that."""
    if is_refusal := isinstance(error, ChangeRefused) or (isinstance(error, BadRequest) and '"hold"' in str(error)):
        _next_trial_ns[executor] = executor.now_ns() + _TRIAL_INTERVAL_NS
    return is_refusal
