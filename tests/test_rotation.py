"""The commit determines which costly cases CI runs (rotation.py)."""

from __future__ import annotations

import pytest

from tests import rotation


def chosen() -> list[int]:
    marks = [{mark.name for mark in case.marks} for case in rotation.rotating(range(20), count=3)]
    assert (marks.count({"long", "ci"}), marks.count({"long", "release"})) == (3, 17)
    return [number for number, names in enumerate(marks) if "ci" in names]


def test_every_case_is_chosen_for_some_commit(monkeypatch: pytest.MonkeyPatch) -> None:
    seen = set()
    for number in range(50):
        monkeypatch.setenv("ROTATION", f"{number:07x}")
        seen.update(chosen())
    assert seen == set(range(20))


@pytest.mark.parametrize(("commit", "pinned"), [("a2607f0", "a2607f0"), ("a2607f0e-dirty", "a2607f0"), ("", "0")])
def test_a_commit_during_the_run_does_not_change_the_choice(
    commit: str, pinned: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("ROTATION", "")
    monkeypatch.setattr(rotation, "commit", lambda: commit)
    before = chosen()
    monkeypatch.setattr(rotation, "commit", lambda: "b81f62f")
    assert (rotation.pin_rotation(), chosen()) == (pinned, before)
