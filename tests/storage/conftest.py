"""Set-up of the storage tests."""

from __future__ import annotations

import pytest

from vaultdb.storage.apply import applier
from vaultdb.storage.history import change_search


@pytest.fixture(autouse=True)
def _untimed_batches(monkeypatch: pytest.MonkeyPatch) -> None:
    """A stall must not end a batch of entries or a page of changes early."""
    monkeypatch.setattr(change_search, "_PAGE_MS", 3_600_000)
    monkeypatch.setattr(applier, "monotonic_ns", lambda: 1)
