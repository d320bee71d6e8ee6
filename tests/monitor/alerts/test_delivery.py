"""Tests that messages are delivered after a receiver's outage, and that lost ones are logged."""

from __future__ import annotations

import pytest
from structlog.testing import capture_logs

from monitor import limits
from monitor.alerts.delivery import AlertSender
from monitor.alerts.http_request import DeliveryFailed
from monitor.alerts.message import AlertMessage
from tests.monitor.alerts.messages import NOW_MS, begun, ended, finding
from vaultdb.config import LoggingSettings
from vaultdb.health.findings import Severity
from vaultdb.runtime import logs


class FlakyReceiver:
    """A receiver that raises each of `faults` in turn, and then accepts messages."""

    name = "test"
    severity = Severity.INFO
    needs_order = True

    def __init__(self, *faults: DeliveryFailed) -> None:
        self.faults = list(faults)
        self.taken: list[AlertMessage] = []

    def send(self, message: AlertMessage) -> None:
        if self.faults:
            raise self.faults.pop(0)
        self.taken.append(message)


class Clock:
    """A fake clock that only advances during a sleep."""

    def __init__(self) -> None:
        self.now_ms: float = NOW_MS
        self.pauses_ms: list[float] = []

    def sleep_ms(self, duration_ms: float) -> None:
        self.pauses_ms.append(duration_ms)
        self.now_ms += duration_ms

    def wall_ms(self) -> int:
        return int(self.now_ms)


@pytest.fixture(autouse=True)
def _all_lines(_quiet_logs: None) -> None:
    logs.configure(LoggingSettings(level="info", format="console"))


@pytest.fixture
def clock() -> Clock:
    return Clock()


def sender_to(receiver: FlakyReceiver, clock: Clock) -> AlertSender:
    return AlertSender(receiver, sleep_ms=clock.sleep_ms, wall_ms=clock.wall_ms)


def test_delivery_is_retried_with_backoff(clock: Clock) -> None:
    receiver = FlakyReceiver(*[DeliveryFailed("away")] * 8)
    sender = sender_to(receiver, clock)
    first, second = begun(), ended()
    sender.enqueue(first)
    with capture_logs() as lines:
        sender.deliver_next()
        sender.enqueue(second)
        sender.deliver_next()
    assert receiver.taken == [first, second]
    assert clock.pauses_ms == [1_000, 2_000, 4_000, 8_000, 16_000, 32_000, 60_000, 60_000]
    assert [line["event"] for line in lines] == [
        "alert delivery failed; retrying",
        "alert sent",
        "alert sent",
    ]


def test_delivery_gives_up_after_a_day(clock: Clock) -> None:
    """Retries have a time limit, and the text of the undelivered message is logged."""
    receiver = FlakyReceiver(*[DeliveryFailed("away")] * 10_000)
    sender = sender_to(receiver, clock)
    sender.enqueue(begun())
    with capture_logs() as lines:
        sender.deliver_next()
    assert clock.now_ms - NOW_MS <= limits.ALERT_AGE_MS_MAX
    assert lines[-1]["event"] == "an alert was not delivered"
    assert lines[-1]["why"] == "away"
    assert lines[-1]["lines"] == begun().lines


def test_a_permanent_refusal_does_not_block_other_messages(clock: Clock) -> None:
    receiver = FlakyReceiver(DeliveryFailed("the receiver returned HTTP status 404", is_final=True))
    sender = sender_to(receiver, clock)
    sender.enqueue(begun())
    sender.enqueue(ended())
    with capture_logs() as lines:
        sender.deliver_next()
        sender.deliver_next()
    assert receiver.taken == [ended()]
    assert [line["event"] for line in lines] == ["an alert was not delivered", "alert sent"]
    assert clock.pauses_ms == []


def test_one_message_that_is_always_refused_does_not_hold_up_the_others(clock: Clock) -> None:
    """Planted bug: a message that always causes HTTP 500 blocks all other messages for a day."""
    bad, good, last = begun(finding(node="node1")), begun(finding(node="node2")), ended()
    receiver = FlakyReceiver()
    sender = sender_to(receiver, clock)

    def send(message: AlertMessage) -> None:
        if message is bad:
            raise DeliveryFailed("the receiver returned HTTP status 500")
        receiver.taken.append(message)

    receiver.send = send  # type: ignore[method-assign]
    for message in (bad, good, last):
        sender.enqueue(message)
    sender.deliver_next()
    sender.deliver_next()
    assert receiver.taken == [good, last]
    assert clock.now_ms - NOW_MS < 5 * 60_000
    outcomes = [sender.outcomes.get_nowait() for _ in range(3)]
    assert outcomes == [(bad, False), (good, True), (last, True)]


@pytest.mark.parametrize("tries", [20, 21])
def test_order_is_preserved_across_a_receiver_outage(clock: Clock, tries: int) -> None:
    """Planted bug: a resolution arrives before the alert that it resolves, so the incident stays open."""
    receiver = FlakyReceiver(*[DeliveryFailed("away")] * tries)
    sender = sender_to(receiver, clock)
    first, second = begun(), ended()
    sender.enqueue(first)
    sender.enqueue(second)
    sender.deliver_next()
    sender.deliver_next()
    assert receiver.taken[-2:] == [first, second]
    assert [sender.outcomes.get_nowait() for _ in range(2)] == [(first, True), (second, True)]


@pytest.mark.parametrize("tries", [20, 21])
def test_an_accepted_mail_is_not_repeated_to_restore_the_order(clock: Clock, tries: int) -> None:
    receiver = FlakyReceiver(*[DeliveryFailed("away")] * tries)
    receiver.needs_order = False
    sender = sender_to(receiver, clock)
    for message in (begun(), ended(), begun(finding(node="node1"))):
        sender.enqueue(message)
    while sender.outcomes.qsize() < 3:
        sender.deliver_next()
    assert len(receiver.taken) == len(set(receiver.taken)) == 3


def test_a_newer_message_that_fails_permanently_is_tried_once(clock: Clock) -> None:
    away = [DeliveryFailed("away")] * 7
    receiver = FlakyReceiver(*away, DeliveryFailed("not confirmed", is_final=True), *away)
    sender = sender_to(receiver, clock)
    sender.enqueue(begun())
    sender.enqueue(ended())
    sender.deliver_next()
    assert receiver.taken == [begun()]
    assert [sender.outcomes.get_nowait() for _ in range(2)] == [(ended(), False), (begun(), True)]


def test_no_request_is_made_before_retry_after_has_passed(clock: Clock) -> None:
    receiver = FlakyReceiver(*[DeliveryFailed("busy", retry_after_ms=90_000)] * 9)
    sender = sender_to(receiver, clock)
    sender.enqueue(begun())
    sender.enqueue(ended())
    sender.deliver_next()
    sender.deliver_next()
    assert clock.now_ms - NOW_MS == 9 * 90_000
    assert receiver.taken == [begun(), ended()]


def test_the_oldest_messages_are_dropped_when_the_queue_is_full(clock: Clock) -> None:
    """The queue has a size limit, and every dropped message is logged."""
    sender = sender_to(FlakyReceiver(), clock)
    with capture_logs() as lines:
        for number in range(limits.ALERTS_QUEUED_MAX + 2):
            sender.enqueue(begun(finding(node=f"node{number}")))
    assert [line["alert"] for line in lines] == [
        "production: node0 is <down> & out",
        "production: node1 is <down> & out",
    ]
    with capture_logs() as lines:
        sender.close()
    assert len(lines) == limits.ALERTS_QUEUED_MAX
    assert {line["why"] for line in lines} == {"the monitor is shutting down"}
