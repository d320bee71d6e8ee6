"""Clusters with long timeouts, in which a request outlasts a stalled process, a slow disk or an election. Use them for
tests that are not about timeouts. For tests that need a real lease or key to expire, see `with_enough_time`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any

from bench.harness.cluster import HttpReply, LocalCluster
from bench.harness.nodes import StandaloneCluster
from tests.processes import PATIENCE_S
from vaultdb.runtime.clock import NS_PER_MS, monotonic_ns

PATIENT_SETTINGS = {
    "api.leader_wait_ms": "60000",
    "api.request_timeout_ms": "90000",
    "log.stall_timeout_ms": "90000",
    "supervisor.silence_timeout_ms": "90000",
}
"""All releases support these settings."""


class PatientCluster(LocalCluster):
    digest_poll_ms = 200  # Each request reads all data, and a node may need seconds to catch up.

    def __init__(self, nodes: int, *, settings: dict[str, str] | None = None, **options: Any) -> None:
        super().__init__(nodes, settings=PATIENT_SETTINGS | (settings or {}), **options)

    def request(self, *arguments: Any, timeout_s: float = PATIENCE_S, **options: Any) -> HttpReply:
        return super().request(*arguments, timeout_s=timeout_s, **options)


class PatientNodes(PatientCluster, StandaloneCluster):
    """A PatientCluster whose nodes run without a launcher."""


class TooSlow(Exception):
    """A check has failed, but the machine was so slow that this proves nothing."""


def with_enough_time(scenario: Callable[[int], None], ttl_ms: int) -> None:
    """Call `scenario` with a TTL, and again with twice the TTL whenever it raises TooSlow."""
    while 2 * ttl_ms <= 1_000 * PATIENCE_S:
        with suppress(TooSlow):
            return scenario(ttl_ms)
        ttl_ms *= 2
    return scenario(ttl_ms)


@contextmanager
def needs_to_end_within(limit_ms: float, since_ns: int | None = None) -> Iterator[None]:
    """Turn a failed assertion into TooSlow if `limit_ms` have passed since `since_ns`, or since the block began."""
    since_ns = since_ns or monotonic_ns()
    try:
        yield
    except AssertionError as error:
        if monotonic_ns() - since_ns >= limit_ms * NS_PER_MS:
            raise TooSlow from error
        raise
