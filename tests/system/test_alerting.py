"""Faults on five hosts must alert the operator: a short run of bench/faults/alerting."""

from __future__ import annotations

import pytest

from bench.faults.alerting.run import run
from bench.harness.machines import missing_requirement

pytestmark = [pytest.mark.system, pytest.mark.long, pytest.mark.timeout(1_800)]

SITUATIONS = ("slow-disk", "no-token", "frozen-node", "certificate-ended")
WITHIN_S = 600
"""`vaultdb health` gives a node less than a second to respond. On a busy machine, it may take many runs before the node
with the slow disk responds in time.
"""


def test_every_expected_alert_reaches_the_operator() -> None:
    """Delays and false alarms are left to `python -m bench alerting`, since the machine may be too busy here."""
    if reason := missing_requirement():
        pytest.skip(f"NOT TESTED: {reason}")
    rows = run(SITUATIONS, within_s=WITHIN_S)
    assert len(rows) == len(SITUATIONS)
    assert {row.what: row.missed for row in rows if row.missed} == {}
