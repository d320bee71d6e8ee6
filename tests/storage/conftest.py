"""Fixtures for all storage tests."""

from __future__ import annotations

import pytest

from tests.time_slices import expire_after
from vaultdb.storage.history import change_search


@pytest.fixture(autouse=True)
def _untimed_batches(monkeypatch: pytest.MonkeyPatch) -> None:
    """Count steps instead of time, so that a busy machine cannot end a slice or a page of changes early."""
    monkeypatch.setattr(change_search, "_PAGE_MS", 3_600_000)
    expire_after(monkeypatch, 4)
