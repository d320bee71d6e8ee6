"""A checkpoint's manifest is validated when it is read, and the files that it lists must exist and be intact."""

from __future__ import annotations

import dataclasses
import json
import random
from pathlib import Path
from typing import Any

import pytest

from vaultdb.errors import CorruptData
from vaultdb.runtime import checkpoint, failpoints
from vaultdb.runtime.checkpoint import MANIFEST_NAME, Manifest, ManifestFile

ORIGIN = Manifest(cluster="local", node=3, index=4711, revision=4000, clock_ms=1_790_000_000_000)
EMPTY_SHA256 = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855"


@pytest.fixture
def state(tmp_path: Path) -> Path:
    directory = tmp_path / "state"
    directory.mkdir()
    (directory / "000012.sst").write_bytes(random.Random(1).randbytes(3_000_000))
    (directory / "000004.log").write_bytes(b"")
    (directory / "CURRENT").write_bytes(b"MANIFEST-000005\n")
    return directory


def document(**changes: Any) -> dict[str, Any]:
    files = [{"name": "CURRENT", "bytes": 16, "sha256": "0" * 64}]
    return {
        "format": 1, "cluster": "local", "node": 3, "index": 1, "revision": 1, "clock_ms": 1, "files": files,
    } | changes  # fmt: skip


def test_a_sealed_state_is_loaded_and_verified(state: Path) -> None:
    seen: list[int] = []
    sealed = checkpoint.seal(state, ORIGIN, on_bytes=seen.append)
    assert [file.name for file in sealed.files] == ["000004.log", "000012.sst", "CURRENT"]
    assert sealed.files[0] == ManifestFile("000004.log", 0, EMPTY_SHA256)
    assert sealed.total_bytes == sum(seen) == 3_000_016
    assert checkpoint.load(state) == sealed
    verified: list[int] = []
    checkpoint.verify(state, sealed, verified.append)
    assert sum(verified) == sealed.total_bytes
    assert dataclasses.replace(sealed, files=()) == ORIGIN


def test_the_format_is_as_specified(state: Path) -> None:
    (state / "000012.sst").unlink()
    (state / "CURRENT").unlink()
    checkpoint.seal(state, ORIGIN)
    assert json.loads((state / MANIFEST_NAME).read_text()) == {
        "format": 1, "cluster": "local", "node": 3, "index": 4711, "revision": 4000, "clock_ms": 1_790_000_000_000,
        "files": [{"name": "000004.log", "bytes": 0, "sha256": EMPTY_SHA256}],
    }  # fmt: skip


def test_a_backup_records_its_time_and_cluster(state: Path) -> None:
    sealed = checkpoint.seal(state, ORIGIN)
    backup = dataclasses.replace(sealed, cluster_id="ab" * 16, created="2026-01-02T03:04:05Z")
    checkpoint.write(state, backup)
    assert checkpoint.load(state) == backup
    checkpoint.verify(state, backup)


def test_a_manifest_round_trips_as_a_document(state: Path) -> None:
    sealed = checkpoint.seal(state, ORIGIN)
    assert checkpoint.parse(sealed.document()) == sealed


def test_every_fault_is_named(state: Path) -> None:
    sealed = checkpoint.seal(state, ORIGIN)
    (state / "000004.log").unlink()
    (state / "extra").write_bytes(b"1")
    with (state / "000012.sst").open("r+b") as file:
        file.seek(2_000_000)
        byte = file.read(1)
        file.seek(2_000_000)
        file.write(bytes([byte[0] ^ 1]))
    (state / "CURRENT").write_bytes(b"MANIFEST-000005")
    with pytest.raises(CorruptData) as caught:
        checkpoint.verify(state, sealed)
    assert str(caught.value) == (
        f"{state}: 000004.log is missing; 000012.sst is damaged: its checksum does not match the manifest;"
        " CURRENT has 15 bytes instead of 16; extra is not in the manifest"
    )


def test_without_a_manifest_a_state_is_not_complete(state: Path) -> None:
    with pytest.raises(CorruptData, match="not a complete backup"):
        checkpoint.load(state)


@pytest.mark.parametrize("content", [b"", b"{", b"[]", b"null", b"\xff\xfe", b'"x"', b"\0" * 100])
def test_a_damaged_manifest_is_refused(state: Path, content: bytes) -> None:
    (state / MANIFEST_NAME).write_bytes(content)
    with pytest.raises(CorruptData, match=MANIFEST_NAME):
        checkpoint.load(state)


@pytest.mark.parametrize(
    "name",
    [
        *["", ".", "..", "../db", "a/b", "/etc/passwd", "a\\b", ".hidden", "a..b", "a.", "a\0", "a\n"],
        "x" * 129,
        MANIFEST_NAME,
    ],
)
def test_no_file_outside_the_directory_can_be_named(name: str) -> None:
    """Manifests come from peers. Planted bug: the name is joined to the directory without validation."""
    with pytest.raises(CorruptData, match="has an invalid name, size or checksum"):
        checkpoint.parse(document(files=[{"name": name, "bytes": 1, "sha256": "0" * 64}]))


@pytest.mark.parametrize(
    "changes",
    [
        {"format": 2},
        {"format": None},
        {"node": "3"},
        {"node": True},
        {"index": -1},
        {"index": 1 << 63},
        {"revision": 1.0},
        {"cluster": 3},
        {"files": {}},
        {"files": [7]},
        {"files": [{"name": "a", "bytes": -1, "sha256": "0" * 64}]},
        {"files": [{"name": "a", "bytes": 1, "sha256": "0" * 63}]},
        {"files": [{"name": "a", "bytes": 1, "sha256": "0" * 64, "mode": 7}]},
        {"files": [{"name": "a", "bytes": 1, "sha256": "0" * 64}] * 2},
        {"surprise": 1},
        {"created": 5},
    ],
)
def test_invalid_manifest_values_are_refused(changes: dict[str, Any]) -> None:
    checkpoint.parse(document())
    with pytest.raises(CorruptData):
        checkpoint.parse(document(**changes))


@pytest.mark.parametrize("field", ["format", "cluster", "node", "index", "revision", "clock_ms", "files"])
def test_every_manifest_field_is_required(field: str) -> None:
    incomplete = document()
    del incomplete[field]
    with pytest.raises(CorruptData):
        checkpoint.parse(incomplete)


def test_a_crash_while_the_manifest_is_written_leaves_none(state: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The manifest marks the checkpoint as complete, so it must be written atomically."""

    class Crash(Exception):
        pass

    def crash() -> None:
        raise Crash

    monkeypatch.setitem(failpoints.armed, "checkpoint.hashed", crash)
    with pytest.raises(Crash):
        checkpoint.seal(state, ORIGIN)
    with pytest.raises(CorruptData, match="not a complete backup"):
        checkpoint.load(state)
