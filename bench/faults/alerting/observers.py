"""The four places that tell an operator what is wrong, asked at the same time until they do."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

from bench.faults.alerting.cluster import MonitoredCluster
from vaultdb.errors import Unavailable, Unknown
from vaultdb.runtime.clock import deadline_after_ms, monotonic_ns, ms_until, sleep_ms

HEALTH = "vaultdb health"
CLUSTER = "/cluster/health"
MONITOR = "monitor"
WEBHOOK = "webhook"
ALL = (HEALTH, CLUSTER, MONITOR, WEBHOOK)
_HEALTHY_PREFIX = "Up, admitted and caught up"
_POLL_MS = 200
_PAUSE_MS_MAX = 5_000
_POLLS_MAX = 400


class Observation(NamedTuple):
    at_ns: int
    """When the question was sent whose answer has the words. How long a command takes depends on the machine."""
    message: str
    """Empty when the words are gone."""


class Observers:
    def __init__(self, cluster: MonitoredCluster) -> None:
        self._cluster = cluster
        self.messages: list[str] = []
        """All that anybody has said."""
        self._sources: dict[str, Callable[[int], list[str]]] = {
            HEALTH: self._from_command,
            CLUSTER: self._from_route,
            MONITOR: lambda _: [one["sentence"] for one in cluster.monitor_state()["findings"]],
            WEBHOOK: lambda _: cluster.receiver.current(),
        }

    def wait(
        self, pattern: str, observers: Collection[str], node: int, within_s: float, *, is_gone: bool = False
    ) -> dict[str, Observation]:
        """Waits until each of `who` says the words, a regular expression, or with `is_gone` until none does any more.
        Those that have not by then are left out. `node` is the one that is asked.
        """
        deadline_ns = deadline_after_ms(1000 * within_s)
        with ThreadPoolExecutor(len(ALL)) as threads:
            found = threads.map(lambda one: self._poll_until(one, pattern, node, deadline_ns, is_gone), observers)
            return {
                one: observation for one, observation in zip(observers, found, strict=True) if observation is not None
            }

    def _poll_until(
        self, observer: str, pattern: str, node: int, deadline_ns: int, is_gone: bool
    ) -> Observation | None:
        while True:
            sent_ns = monotonic_ns()
            try:
                messages = self._sources[observer](node)
                self.messages += messages
                output = next((one for one in messages if re.search(pattern, one)), "")
            except (Unavailable, Unknown):
                output = "" if not is_gone else "no answer"
            if bool(output) != is_gone:
                return Observation(sent_ns, output)
            if ms_until(deadline_ns) < 0:
                return None
            # A long watch must not be what keeps the machine busy.
            sleep_ms(max(_POLL_MS, min(_PAUSE_MS_MAX, ms_until(deadline_ns) / _POLLS_MAX)))

    def _from_command(self, node: int) -> list[str]:
        output = self._cluster.cli(node, "health", "--all", is_checked=False).stdout.splitlines()
        return [line for line in output if line and not line.startswith(_HEALTHY_PREFIX)]

    def _from_route(self, node: int) -> list[str]:
        return [one["sentence"] for one in self._cluster.request(node, "GET", "/cluster/health").json["findings"]]
