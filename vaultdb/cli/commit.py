"""Finds the git commit that this program was built from, for `vaultdb --version`.

In a package or archive, it is stored in commit.txt next to this module, by setup.py or `git archive`. In a checkout,
git is asked. Build scripts can print it with `python -I vaultdb/cli/commit.py`.
"""

from __future__ import annotations

import subprocess
from pathlib import Path

STAMP = Path("vaultdb", "cli", "commit.txt")
_ROOT = Path(__file__).parents[2]
_UNFILLED = "$"
_GIT_WITHIN_S = 5


def commit() -> str:
    """Return the abbreviated commit hash, with "-dirty" if the checkout has uncommitted changes, or "" if it is
    unknown.
    """
    stamp = (_ROOT / STAMP).read_text(encoding="ascii").strip()
    if not stamp.startswith(_UNFILLED):
        return stamp
    repository = _ROOT / ".git"
    if not repository.exists():  # git would search the parent directories, and might find an unrelated repository
        return ""
    place = ["git", "--no-optional-locks", f"--git-dir={repository}", f"--work-tree={_ROOT}"]
    describe = ["describe", "--always", "--dirty", "--abbrev=7", "--exclude=*"]
    try:
        done = subprocess.run([*place, *describe], capture_output=True, text=True, timeout=_GIT_WITHIN_S)
    except (OSError, subprocess.TimeoutExpired):
        return ""
    return done.stdout.strip()


if __name__ == "__main__":
    print(commit())
