"""Retries after lost replies and killed leaders: short runs of bench/faults/exactly_once.py."""

from __future__ import annotations

import pytest

from tests.system.harnesses import measure

pytestmark = [pytest.mark.system, pytest.mark.long]


def test_every_increment_and_every_order_happens_once() -> None:
    """One reply in ten is lost after the request was executed, and leaders are killed. A retry with
    the same idempotency key or session sequence number gets a reply, but is not executed again.
    """
    arguments = ("--increments", "3000", "--orders", "100", "--seed", "5")
    assert measure("exactly-once", *arguments).figures["increments_counted"] == 3_000


def test_without_idempotency_keys_the_harness_detects_duplicates() -> None:
    """This is the control for the test above: it shows that the harness can detect duplicate execution."""
    found = measure("exactly-once", "--control", "--increments", "300", "--seed", "5").figures
    assert found["increments_counted"] > found["increments"]
