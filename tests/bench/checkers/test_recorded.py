"""The verdicts on recorded histories agree with those of other checkers."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from bench.checkers.linearizability import Verdict
from bench.checkers.main import check_file, verdicts

BUNDLED = Path(__file__).parent / "histories"
PORCUPINE_DATA = os.environ.get("CHECKERS_HISTORIES", "")
"""The directory of Porcupine's test data, with `verdicts.tsv`."""


def disagreements(directory: Path) -> tuple[int, list[str]]:
    expected = list(verdicts(directory))
    wrong = [
        f"{path.name}: {verdict.value}"
        for path, is_linearizable in expected
        if (verdict := check_file(path)) is not (Verdict.LINEARIZABLE if is_linearizable else Verdict.NOT_LINEARIZABLE)
    ]
    return len(expected), wrong


def test_small_histories_with_known_verdicts() -> None:
    total, wrong = disagreements(BUNDLED)
    assert total >= 8
    assert not wrong


def test_verdicts_agree_with_porcupine() -> None:
    if not PORCUPINE_DATA or not Path(PORCUPINE_DATA).is_dir():
        pytest.skip("set CHECKERS_HISTORIES to the directory of Porcupine's test data to compare the verdicts")
    total, wrong = disagreements(Path(PORCUPINE_DATA))
    assert total >= 60, f"{PORCUPINE_DATA} has {total} histories with verdicts"
    assert not wrong
