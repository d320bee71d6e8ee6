"""The main functions of a node's three processes. Import this before forking, so that they share the loaded code."""

from __future__ import annotations

from collections.abc import Mapping

from vaultdb.api import process as api
from vaultdb.consensus import process as consensus
from vaultdb.storage import process as storage
from vaultdb.supervisor.slot import ProcessMain

ENTRY_POINTS: Mapping[str, ProcessMain] = {"consensus": consensus.run, "storage": storage.run, "api": api.run}
