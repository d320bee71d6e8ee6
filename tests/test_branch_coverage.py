"""The tool behind `make coverage`."""

import sys

from tests import branch_coverage

PROGRAM = '''"""A program whose child is killed."""
from __future__ import annotations
import os
def declared(): ...
def unused():
    return 1
def code(value):
    """Return the exit code."""
    return 3 if value else 4
if os.fork() == 0:
    if code.__doc__:
        os.kill(os.getpid(), 9)
raise SystemExit(code(os.wait()))
'''


def test_the_branches_of_a_killed_child_count(tmp_path, monkeypatch):
    (tmp_path / "monitor").mkdir()
    (tmp_path / "monitor/__init__.py").write_text(PROGRAM)
    monkeypatch.chdir(tmp_path)
    assert branch_coverage.main([sys.executable, "-S", "-c", "import monitor"]) == 3
    assert (tmp_path / "build/coverage/missed.txt").read_text().splitlines() == [
        "monitor/__init__.py:5: never called: def unused():",
        "monitor/__init__.py:9: never false: return 3 if value else 4",
        "monitor/__init__.py:11: never false: if code.__doc__:",
    ]
