"""Implements `vaultdb monitor --test-alert`, which sends a test alert to all receivers in parallel, without retries."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import NamedTuple

from monitor.alerts import message
from monitor.alerts.http_request import DeliveryFailed
from monitor.alerts.manager import heartbeat_of, receivers_of
from vaultdb.config import Config
from vaultdb.runtime.clock import wall_ms


class SelfTestResult(NamedTuple):
    receiver: str
    fault: str
    """The reason why the test message was not delivered, or empty if it was."""


def try_all(config: Config) -> Iterator[SelfTestResult]:
    """Send a test message to every receiver and one heartbeat, and yield the results in the order of the
    configuration.
    """
    test = message.sample_message(config.cluster.name, wall_ms())
    attempts: list[tuple[str, Callable[[], None]]] = [
        (receiver.name, partial(receiver.send, test)) for receiver in receivers_of(config.monitor)
    ]
    if (heartbeat := heartbeat_of(config.monitor)) is not None:
        attempts.append((heartbeat.name, heartbeat.send))
    if attempts:
        with ThreadPoolExecutor(len(attempts)) as pool:
            yield from pool.map(_try_one, *zip(*attempts, strict=True))


def _try_one(receiver: str, attempt: Callable[[], None]) -> SelfTestResult:
    try:
        attempt()
    except DeliveryFailed as error:
        return SelfTestResult(receiver, str(error))
    return SelfTestResult(receiver, "")
