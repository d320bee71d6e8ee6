"""Fixtures for the tests of the consensus process."""

from __future__ import annotations

import os

import pytest


@pytest.fixture(autouse=True)
def _instant_syncs(monkeypatch: pytest.MonkeyPatch) -> None:
    """Skip disk syncs in this process.

    Only a real power cut could reveal the difference. The simulated power cuts record the sync calls, and the real ones
    are in tests/system.
    """

    def check_descriptor(descriptor: int) -> None:
        os.fstat(descriptor)

    monkeypatch.setattr(os, "fdatasync", check_descriptor)
    monkeypatch.setattr(os, "fsync", check_descriptor)
