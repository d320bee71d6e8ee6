"""The verdicts on recorded histories are those of other checkers."""

from __future__ import annotations

import os
import warnings
from pathlib import Path

import pytest

from bench.checkers.linearizability import Verdict
from bench.checkers.main import judge, verdicts

OWN = Path(__file__).parent / "histories"
ELSEWHERE = os.environ.get("CHECKERS_HISTORIES", "")
"""Porcupine's test data, with `verdicts.tsv`."""


def disagreements(directory: Path) -> tuple[int, list[str]]:
    found = list(verdicts(directory))
    wrong = [
        f"{path.name}: {verdict.value}"
        for path, is_linearizable in found
        if (verdict := judge(path)) is not (Verdict.LINEARIZABLE if is_linearizable else Verdict.NOT_LINEARIZABLE)
    ]
    return len(found), wrong


def test_small_histories_with_known_verdicts() -> None:
    total, wrong = disagreements(OWN)
    assert total >= 8
    assert not wrong


def test_histories_that_porcupine_has_judged() -> None:
    if not ELSEWHERE or not Path(ELSEWHERE).is_dir():
        sentence = "CHECKERS_HISTORIES does not name Porcupine's recorded histories: their verdicts are NOT compared"
        warnings.warn(sentence, stacklevel=1)
        pytest.skip(sentence)
    total, wrong = disagreements(Path(ELSEWHERE))
    assert total >= 60, f"{ELSEWHERE} has {total} histories with verdicts"
    assert not wrong
