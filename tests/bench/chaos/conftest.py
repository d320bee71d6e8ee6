"""Set-up of the tests of the chaos run."""

from __future__ import annotations

import pytest

from bench.chaos.transports import client, http, native
from tests.processes import PATIENCE_S


@pytest.fixture(autouse=True)
def _patient_transports(monkeypatch: pytest.MonkeyPatch) -> None:
    """Extend the transports' timeouts, which are short in order to detect failed nodes. A run in another process keeps
    the short ones.
    """
    monkeypatch.setattr(client, "REQUEST_TIMEOUT_S", PATIENCE_S)
    for module in (http, native):
        monkeypatch.setattr(module, "ATTEMPT_TIMEOUT_S", PATIENCE_S)
        monkeypatch.setattr(module, "CONNECT_TIMEOUT_S", PATIENCE_S)
