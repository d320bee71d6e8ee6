"""Tests which build a benchmark measures, and that an outdated compiled copy is noticed."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from bench.__main__ import program
from bench.harness.builds import COMPILED, ROOT, is_outdated


def test_performance_is_measured_on_the_compiled_build_by_default(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("BENCH_PROGRAM", "")
    assert [program(name) for name in ("ycsb", "bytecodes", "chaos")] == [COMPILED, ROOT, ROOT]
    monkeypatch.setenv("BENCH_PROGRAM", str(ROOT))
    assert program("ycsb") == ROOT


@pytest.mark.parametrize("changed", ["original/vaultdb/raft/a.py", "original/vaultdb/new.py", "copy/build"])
def test_a_copy_is_outdated_unless_it_was_compiled_from_the_same_sources(tmp_path: Path, changed: str) -> None:
    original, copy = tmp_path / "original", tmp_path / "copy"
    (original / "vaultdb/raft").mkdir(parents=True)
    (original / "vaultdb/raft/a.py").write_text("old")
    shutil.copytree(original, copy)
    assert is_outdated(copy, original)
    (copy / "vaultdb/raft/a.so").touch()
    assert not is_outdated(copy, original)
    (tmp_path / changed).write_text("new")
    assert is_outdated(copy, original)
