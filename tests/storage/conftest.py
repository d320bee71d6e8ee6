"""Fixtures for all storage tests."""

from __future__ import annotations

import pytest

from vaultdb.storage.apply import applier
from vaultdb.storage.history import change_search


@pytest.fixture(autouse=True)
def _untimed_batches(monkeypatch: pytest.MonkeyPatch) -> None:
    """Disable the time limits, so that a stall on a busy machine cannot end a batch of entries or a page of changes
    early.
    """
    monkeypatch.setattr(change_search, "_PAGE_MS", 3_600_000)
    monkeypatch.setattr(applier, "monotonic_ns", lambda: 1)
