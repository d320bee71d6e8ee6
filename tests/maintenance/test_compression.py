"""Tests of unpacking compressed backups."""

from __future__ import annotations

import random
import shutil
import subprocess
import sys
from importlib import import_module
from pathlib import Path

import pytest

from vaultdb.errors import CorruptData, IoFailed
from vaultdb.maintenance import verify

CONTENT = random.Random(0).randbytes(50_000).hex()


@pytest.fixture(params=["gzip", "bz2", "lzma"])
def packed(request: pytest.FixtureRequest, tmp_path: Path) -> Path:
    """A tar file in several streams, as pbzip2 and bgzip write it. It is named after its module."""
    (tmp_path / "table").write_text(CONTENT)
    tar = Path(shutil.make_archive(str(tmp_path / "backup"), "tar", tmp_path, "table")).read_bytes()
    compress, path = import_module(request.param).compress, tmp_path / str(request.param)
    path.write_bytes(b"".join(compress(tar[at : at + 30_000]) for at in range(0, len(tar), 30_000)))
    return path


def unpacked(path: Path) -> str:
    with verify.as_directory(path) as directory:
        return (directory / "table").read_text()


def test_all_streams_are_read_from_a_file_or_a_pipe(packed: Path) -> None:
    assert unpacked(packed) == CONTENT
    with subprocess.Popen(["cat", packed], stdout=subprocess.PIPE) as cat:
        assert cat.stdout is not None
        assert unpacked(Path(f"/dev/fd/{cat.stdout.fileno()}")) == CONTENT


def test_damage_is_not_reported_as_a_disk_failure(packed: Path) -> None:
    intact = packed.read_bytes()
    for at in (10, 5_000, len(intact) // 2):
        for damaged in (intact[:at], intact[:at] + bytes(20) + intact[at + 20 :]):
            packed.write_bytes(damaged)
            with pytest.raises(CorruptData, match="complete tar file"):
                unpacked(packed)


def test_a_missing_module_is_not_reported_as_damage(packed: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, packed.name, None)
    with pytest.raises(IoFailed, match=f"lacks the module {packed.name}; decompress"):
        unpacked(packed)
