"""Job queues work off a backlog through a failover."""

from __future__ import annotations

import pytest

from bench.software.backlog import BACKLOGS
from tests.system.harnesses import measure

pytestmark = [pytest.mark.system, pytest.mark.long, pytest.mark.timeout(3_600)]


@pytest.mark.parametrize("name", BACKLOGS)
def test_every_job_of_a_backlog_runs(name: str) -> None:
    assert measure("software-backlog", "--programs", name).figures[f"{name}_jobs"] == BACKLOGS[name]
