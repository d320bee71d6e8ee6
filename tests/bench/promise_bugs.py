"""Bugs that are planted in real nodes, to prove that the checks of ./test_cluster.sh can fail."""

from __future__ import annotations

import shutil
from pathlib import Path
from typing import NamedTuple

from bench.harness.builds import ROOT

_PATCH = """

import os

original = {method}
{source}
{method} = lambda *args, **kwargs: (planted if os.path.exists({switch!r}) else original)(*args, **kwargs)
"""


class Bug(NamedTuple):
    module: str
    method: str
    source: str
    """Defines the function `planted`, which replaces the method and can call it as `original`."""
    symptom: str
    """Text that the row's result must contain."""
    verdict: str = "failed"

    def plant(self, copy: Path, switch: Path) -> None:
        """Make a copy of the checkout whose nodes have the bug as soon as the file `switch` exists."""
        for folder in ("vaultdb", "monitor", "requirements"):
            shutil.copytree(ROOT / folder, copy / folder, ignore=shutil.ignore_patterns("*.pyc.*"))
        for name in ("launcher.py", "pyproject.toml"):
            shutil.copy(ROOT / name, copy)
        module = copy / "vaultdb" / self.module
        patch = _PATCH.format(method=self.method, source=self.source, switch=str(switch))
        module.write_text(module.read_text(encoding="utf-8") + patch, encoding="utf-8")


_SERVE_FIRST_VALUE = """
first_values = {}

def planted(self, keys, level):
    values = first_values.get(tuple(keys)) or original(self, keys, level)
    if values is not None and None not in values.found:
        first_values[tuple(keys)] = values
    return values
"""
_COMMIT_ALONE = """
def planted(self):
    voter_sets, self._voter_sets = self._voter_sets, ((self._config.id,),)
    original(self)
    self._voter_sets = voter_sets
"""
BUGS = {
    "stale_reads": Bug("api/gateway/reads.py", "ReadBatcher.read_cached", _SERVE_FIRST_VALUE, "stale or wrong value"),
    "lone_commit": Bug("raft/replication.py", "Replication.maybe_commit", _COMMIT_ALONE, "without a majority"),
    "lost_write": Bug(
        "kv/execution/transactions.py",
        "PendingTransaction.increment",
        "def planted(self, key, *args): return 1 if key.endswith(b'7') else original(self, key, *args)",
        "acknowledged writes were lost",
    ),
    "repeated_retry": Bug(
        "kv/execution/deduplication.py",
        "Deduplicator.store",
        "def planted(self, dedup_key, result): b'total/' in dedup_key.key or original(self, dedup_key, result)",
        "increments were lost or executed twice",
    ),
    "no_prevote": Bug(
        "raft/protocol.py",
        "Protocol._campaign",
        "def planted(self, *, pre, **options): original(self, pre=False, **options)",
        "the term rose",
        verdict="missed",
    ),
    "no_restart": Bug(
        "cluster/launcher/children.py",
        "LaunchedNode.schedule_restart",
        "def planted(self, now_ns): return False",
        "executes a write after a kill",
    ),
}
