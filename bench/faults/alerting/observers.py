"""Polls the four places that report health problems: `vaultdb health`, `/cluster/health`, the monitor and its
webhook.
"""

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
    """The moment at which a source of health reports, such as the monitor, began or stopped showing a message."""

    at_ns: int
    """When the poll that saw the change was sent. The time of its answer is not used, because how long a command takes
    depends on the machine.
    """
    message: str
    """The matching message, or an empty string if the poll waited for the message to disappear."""


class Observers:
    """Polls the places that report health problems (command, HTTP endpoint, monitor and webhook) concurrently for an
    expected message.
    """

    def __init__(self, cluster: MonitoredCluster) -> None:
        self._cluster = cluster
        self.messages: list[str] = []
        """Every health message that polling has returned, from any source, since the list was last cleared."""
        self._sources: dict[str, Callable[[int], list[str]]] = {
            HEALTH: self._from_command,
            CLUSTER: self._from_route,
            MONITOR: lambda _: [one["sentence"] for one in cluster.monitor_state()["findings"]],
            WEBHOOK: lambda _: cluster.receiver.current(),
        }

    def wait(
        self, pattern: str, observers: Collection[str], node: int, within_s: float, *, is_gone: bool = False
    ) -> dict[str, Observation]:
        """Wait until each of `observers` reports a message that matches `pattern`, or with `is_gone` no longer does.

        Return an observation for each observer that did so within `within_s`. `node` is the node to query.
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
            # Poll less often during a long wait, so that the polling itself does not load the machine.
            sleep_ms(max(_POLL_MS, min(_PAUSE_MS_MAX, ms_until(deadline_ns) / _POLLS_MAX)))

    def _from_command(self, node: int) -> list[str]:
        output = self._cluster.cli(node, "health", "--all", is_checked=False).stdout.splitlines()
        return [line for line in output if line and not line.startswith(_HEALTHY_PREFIX)]

    def _from_route(self, node: int) -> list[str]:
        return [one["sentence"] for one in self._cluster.request(node, "GET", "/cluster/health").json["findings"]]
