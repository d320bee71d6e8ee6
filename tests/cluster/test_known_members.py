"""The files that remember the members must be understood by this release and by earlier ones, in both directions."""

from __future__ import annotations

import json
from dataclasses import asdict
from pathlib import Path

import pytest

from vaultdb.config import Config, NodeAddress
from vaultdb.net import known_members

CONFIG = Config(nodes=(NodeAddress(0, "node0", "127.0.0.1", 1, 2, 3),), data_dir="/data")
JOINED, LATER = NodeAddress(5, "joined", "127.0.0.1", 4, 5, 6), NodeAddress(6, "later", "127.0.0.1", 7, 8, 9)


@pytest.fixture
def cache_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The file in which 0.5.0 caches the members of CONFIG."""
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    (tmp_path / "vaultdb").mkdir()
    return tmp_path / "vaultdb" / "local-8e206dde6f619d55.json"


def test_the_users_cache_keeps_its_released_name_and_fields(cache_file: Path) -> None:
    cache_file.write_text(json.dumps({"cluster_id": "ab", "members": [asdict(JOINED)]}))
    found = known_members.load(CONFIG, None)
    assert (found.members, found.cluster_id) == ((JOINED,), "ab")
    known_members.save(CONFIG, None, [LATER], "cd")
    written = json.loads(cache_file.read_text())
    assert (written["members"], written["cluster_id"]) == ([asdict(LATER)], "cd")


def test_the_file_in_a_directory_keeps_its_released_name_and_fields(tmp_path: Path) -> None:
    path, name = tmp_path / "members.json", CONFIG.cluster.name
    path.write_text(json.dumps({name: {"members": [asdict(JOINED)], "seen": ["127.0.0.1:1", "127.0.0.1:4"]}}))
    assert known_members.load(CONFIG, tmp_path).members == (JOINED,)
    known_members.save(CONFIG, tmp_path, [LATER])
    written = json.loads(path.read_text())[name]
    assert (written["members"], written["seen"]) == ([asdict(LATER)], ["127.0.0.1:1", "127.0.0.1:4", "127.0.0.1:7"])


@pytest.mark.parametrize("text", ["", "[]", "{}", '{"members": [{"id": 1}]}', '{"members": [], "seen": 1}'])
def test_a_damaged_file_is_ignored_and_replaced(cache_file: Path, text: str) -> None:
    cache_file.write_text(text)
    assert known_members.load(CONFIG, None).members == ()
    known_members.save(CONFIG, None, [JOINED], "ab")
    assert known_members.load(CONFIG, None).members == (JOINED,)
