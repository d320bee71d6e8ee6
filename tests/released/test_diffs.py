"""A recording that is stored as a diff is rebuilt byte for byte."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.released import diffs
from tests.released.releases import PACKED, folders_with, versions_of

CONTENTS = [b"a\nb\nc\n", b"first\na\nc\nlast\n", b"first\na\nc\nlast\n", "a\n++ é\u2028\n@@ -1 +1 @@\n".encode()]


@pytest.fixture
def versions(tmp_path: Path) -> list[Path]:
    paths = [tmp_path / str(number) / "file" for number in range(len(CONTENTS))]
    for path, content in zip(paths, CONTENTS, strict=True):
        path.parent.mkdir()
        path.write_bytes(content)
    diffs.pack(paths)
    return paths


@pytest.mark.parametrize("name", PACKED)
def test_every_release_is_packed_and_has_the_right_checksum(name: str) -> None:
    assert [path for path in versions_of(name)[1:] if path.exists()] == [], "run `python -m tests.released pack`"
    assert all(diffs.read(folder / name) for folder in folders_with(name))


def test_editing_an_unpacked_version_leaves_the_others_unchanged(versions: list[Path]) -> None:
    diffs.unpack(versions)
    assert [path.read_bytes() for path in versions] == CONTENTS
    versions[0].write_bytes(b"c\n")
    diffs.pack(versions)
    assert [*map(diffs.read, versions)] == [b"c\n", *CONTENTS[1:]]


@pytest.mark.parametrize(("file", "line"), [("0/file", b"c\n"), ("1/file.diff", b"last\n")])
def test_editing_a_packed_version_is_noticed(versions: list[Path], tmp_path: Path, file: str, line: bytes) -> None:
    edited = tmp_path / file
    edited.write_bytes(edited.read_bytes().replace(line, b"other\n"))
    with pytest.raises(ValueError, match=r"1/file\.diff has a wrong checksum"):
        diffs.read(versions[-1])
