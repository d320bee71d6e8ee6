"""Tests of `vaultdb compact` on real nodes, which check the bytes in the nodes' files."""

from __future__ import annotations

import json
import os
from pathlib import Path

import pytest

from tests.patient import PatientCluster
from tests.processes import PATIENCE_S
from vaultdb import Client

pytestmark = [pytest.mark.system, pytest.mark.long]

NODES = 3
_PIECE_BYTES = 16


def places_of(secret: bytes, directory: Path) -> set[str]:
    """Return the names of the directories whose files contain a piece of `secret`.

    The secret must be random. LZ4 then stores its first copy in each block literally, except where a few bytes happen
    to match earlier ones, so most pieces survive compression.
    """
    pieces = [secret[at : at + _PIECE_BYTES] for at in range(0, len(secret), _PIECE_BYTES)]
    found = set()
    for file in directory.rglob("*"):
        try:
            content = file.read_bytes() if file.is_file() else b""
        except FileNotFoundError:
            continue
        if any(piece in content for piece in pieces):
            found.add(file.parent.name)
    return found


def test_a_purged_value_is_in_no_file_afterwards() -> None:
    overwritten, deleted, kept = (os.urandom(16 * _PIECE_BYTES) for _ in range(3))
    with PatientCluster(NODES) as cluster:
        nodes = [f"127.0.0.1:{cluster.ports(node)['http']}" for node in range(NODES)]
        with Client(nodes, timeout_s=PATIENCE_S) as client:
            client.set_retention("config/")
            client.put_many({"config/a": overwritten, "config/b": deleted, "config/c": kept})
            cluster.launch("compact")  # moves the values to the bottom level of the database
            client.put("config/a", overwritten)
            assert places_of(overwritten, cluster.directory) == {"db", "log"}
            client.put("config/a", b"new")
            client.delete("config/b")
            client.purge("config/a")
            client.purge("config/b")

            assert cluster.launch("compact").stdout.count("compacted from") == NODES
            assert places_of(overwritten + deleted, cluster.directory) == set()
            assert places_of(kept, cluster.directory) == {"db"}

            cluster.stop()  # the logs are empty now, and the nodes must start from them
            cluster.start()
            client.put("config/d", b"later")
            assert [client.get(f"config/{name}") for name in "abc"] == [b"new", None, kept]
            assert cluster.differing_states() == []

        found = json.loads(cluster.launch("du", "--json").stdout)
        assert [(entry["name"], entry["keys"]) for entry in found["entries"]] == [("config/", 3)]
        assert all(found["disk"][f"{part}_bytes"] > 0 for part in ("history", "retained", "database", "log"))
