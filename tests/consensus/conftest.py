"""Set-up of the tests of the consensus process."""

from __future__ import annotations

import os

import pytest


@pytest.fixture(autouse=True)
def _instant_syncs(monkeypatch: pytest.MonkeyPatch) -> None:
    """Do not wait for the disk in this process. Only a real power cut could show the difference: the simulated ones
    record the calls, and tests/system has the real ones.
    """

    def check_descriptor(descriptor: int) -> None:
        os.fstat(descriptor)

    monkeypatch.setattr(os, "fdatasync", check_descriptor)
    monkeypatch.setattr(os, "fsync", check_descriptor)
