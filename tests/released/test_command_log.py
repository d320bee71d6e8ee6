"""Recorded log entries have the same results and leave the same state as before. Otherwise, nodes that run different
releases would diverge, and an archive would restore other data than the cluster had.
"""

import pytest

from tests.kv.node import Node
from tests.released import command_log
from tests.released.releases import read
from vaultdb.versions import Versions


@pytest.mark.parametrize("restarts", [False, True], ids=["running", "restarted"])
@pytest.mark.parametrize("folder", command_log.FOLDERS, ids=lambda folder: folder.name)
def test_each_entry_has_its_recorded_effects(folder, restarts):
    recorded = read(folder, command_log.LOG)
    node = Node(in_use=Versions(**recorded["in_use"]))
    for entry in recorded["entries"]:
        assert command_log.effects(node, entry["time_ms"], bytes.fromhex(entry["requests"])) == entry["effects"]
        if restarts:
            node.restart()
