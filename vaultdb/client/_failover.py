"""Fails over between nodes for the plain HTTP requests of administration, import and export, and the archiver.

As in Client, NodeSelector chooses the next node, and RetryBudget decides how long to pause and when to give up.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TypeVar

from vaultdb.client._core.sending.executor import RequestExecutor, RetryBudget
from vaultdb.errors import Busy, Unavailable, VaultError
from vaultdb.runtime import clock
from vaultdb.runtime.interrupts import raise_if_foreign

T = TypeVar("T")
Address = tuple[str, int]


def best_error(failures: Sequence[VaultError]) -> VaultError:
    """Return the last error that a node sent, which says more than a failed connection, or else Unavailable."""
    advice = "Check that the nodes are running and the addresses are correct"
    answers = [error for error in failures if error.is_answer]
    return answers[-1] if answers else Unavailable(f"no node is responding: {summary(failures)}. {advice}")


def summary(failures: Sequence[VaultError]) -> str:
    """Join the error messages, merging those that differ only in the address they begin with."""
    by_reason: dict[str, list[str]] = {}
    for message in dict.fromkeys(map(str, failures)):
        address, _, why = message.partition(" ")
        by_reason.setdefault(why, []).append(address)
    return "; ".join(f"{', '.join(those)} {why}" for why, those in by_reason.items())


class Failover:
    """Tries the nodes in the given order, except that a later call starts with the node that answered last."""

    def __init__(self, addresses: Sequence[Address], retry_timeout_s: float = 0.0) -> None:
        self._executor = RequestExecutor(addresses, now_ns=clock.monotonic_ns)
        self._retry_timeout_s = retry_timeout_s
        self._last: object = None

    def call(
        self,
        attempt: Callable[[Address], T],
        may_retry: Callable[[VaultError], bool] = lambda _: True,
        *,
        waits_for: type[VaultError] = Busy,
        give_up: Callable[[Sequence[VaultError]], VaultError] = best_error,
    ) -> T:
        """Return the first result of `attempt`. An error that fails the test `may_retry` is raised at once.

        Each node is tried once. If one fails with `waits_for`, all are tried again until the timeout, which excludes
        the time that a rate limit needs to recover. Then `give_up` makes the exception from all the errors.
        """
        nodes, budget = self._executor.nodes, RetryBudget(self._executor, self._retry_timeout_s)
        failures: list[VaultError] = []
        while True:
            untried, reason = sorted(nodes.all, key=lambda node: node is not self._last), None
            while untried:
                started_ns = clock.monotonic_ns()
                untried.remove(node := nodes.choose(started_ns, order=untried))
                try:
                    result = attempt((node.dns_name, node.port))
                except VaultError as error:
                    raise_if_foreign(error)
                    if not may_retry(error):
                        raise
                    nodes.failed(node, clock.monotonic_ns(), started_ns)
                    failures.append(error)
                    reason = error if isinstance(error, waits_for) else reason
                    # With a rate limit of 0, which never recovers, the node always asks for 1 s.
                    if isinstance(error, Busy) and (wait_s := error.retry_after_s or 0) > 1 and self._retry_timeout_s:
                        budget.deadline_ns = clock.deadline_after_ms((wait_s + self._retry_timeout_s) * 1000)
                else:
                    self._last, node.backoff_ms, node.retry_at_ns = node, 0, 0
                    return result
            if reason is None or (pause_s := budget.backoff_s()) is None:
                raise give_up(failures)
            budget.log_retry(reason)
            clock.sleep_ms(pause_s * 1000)
