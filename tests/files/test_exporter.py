"""An exported file appears at its target path only when it is complete."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from vaultdb.errors import Unavailable
from vaultdb.files import directory, exporter
from vaultdb.files.csv_writer import CsvWriter
from vaultdb.files.records import UnreadableFile


def test_an_aborted_export_leaves_only_the_old_file(tmp_path: Path) -> None:
    target = tmp_path / "keys.jsonl"
    target.write_text("old")

    def rows() -> Iterator[tuple[str, bytes]]:
        yield "a", b"1"
        raise Unavailable("the node is gone")

    with pytest.raises(Unavailable), exporter.atomic_file(target) as place, place.open("wb") as stream:
        exporter.write_json_lines(rows(), stream, lambda _more: None)
    (tmp_path / "empty").mkdir()
    for name in ("keys", "empty"):
        with pytest.raises(Unavailable), exporter.atomic_directory(tmp_path / name) as place:
            exporter.write_directory(rows(), place, lambda _more: None)
    (tmp_path / "empty").rmdir()
    assert [path.name for path in tmp_path.iterdir()] == ["keys.jsonl"]
    assert target.read_text() == "old"


@pytest.mark.parametrize("mode", [0o600, 0o640, 0o444])
def test_the_new_file_keeps_the_permissions_of_the_old_one(tmp_path: Path, mode: int) -> None:
    target = tmp_path / "keys.jsonl"
    target.write_text("old")
    target.chmod(mode)
    with exporter.atomic_file(target) as place:
        assert place.stat().st_mode & 0o077 == 0, "nobody else reads it meanwhile"
        place.write_text("new")
    assert target.read_text() == "new"
    assert target.stat().st_mode & 0o777 == mode


def test_an_empty_directory_is_filled_in_place(tmp_path: Path) -> None:
    before = tmp_path.stat().st_ino
    rows = [("%1", b"1"), ("a", b"2"), ("b/c", b"3")]
    with exporter.atomic_directory(tmp_path) as place:
        exporter.write_directory(rows, place, lambda _more: None)
    assert tmp_path.stat().st_ino == before
    assert sorted(path.name for path in tmp_path.iterdir()) == ["%251", "a", "b"]


def test_an_aborted_export_leaves_an_empty_directory_empty(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    rename = Path.rename

    def fails_at_b(path: Path, target: Path) -> Path:
        if path.name == "b":
            raise OSError("disk")
        return rename(path, target)

    monkeypatch.setattr(Path, "rename", fails_at_b)
    with pytest.raises(OSError, match="disk"), exporter.atomic_directory(tmp_path) as place:
        exporter.write_directory([("a", b""), ("b", b""), ("c", b"")], place, lambda _more: None)
    assert not list(tmp_path.iterdir())


def test_a_file_created_concurrently_at_the_target_is_kept(tmp_path: Path) -> None:
    target = tmp_path / "keys.jsonl"
    with pytest.raises(UnreadableFile, match="--force"), exporter.atomic_file(target):
        target.write_text("theirs")
    assert [path.read_text() for path in tmp_path.iterdir()] == ["theirs"]


def test_files_added_concurrently_to_the_directory_are_kept(tmp_path: Path) -> None:
    with pytest.raises(UnreadableFile, match="another process"), exporter.atomic_directory(tmp_path):
        (tmp_path / "a").write_text("theirs")
    assert [path.read_text() for path in tmp_path.iterdir()] == ["theirs"]


def test_nothing_is_overwritten_unless_requested(tmp_path: Path) -> None:
    target = tmp_path / "keys.csv"
    target.write_text("old")
    with pytest.raises(UnreadableFile, match="--force"):
        exporter.check_target(target, is_directory=False, is_forced=False)
    exporter.check_target(target, is_directory=False, is_forced=True)
    with pytest.raises(UnreadableFile, match=r"the directory .* does not exist"):
        exporter.check_target(tmp_path / "none" / "x.csv", is_directory=False, is_forced=False)
    with pytest.raises(UnreadableFile, match="is not an empty directory"):
        exporter.check_target(tmp_path, is_directory=True, is_forced=True)


def test_the_prefix_cannot_be_stripped_from_a_key_equal_to_it() -> None:
    assert list(exporter.without_prefix([("p/a", b"")], "p/")) == [("a", b"")]
    with pytest.raises(UnreadableFile, match="--strip-prefix"):
        list(exporter.without_prefix([("p/", b"")], "p/"))


def test_csv_refuses_what_it_cannot_hold(tmp_path: Path) -> None:
    with (tmp_path / "keys.csv").open("wb") as stream:
        with pytest.raises(UnreadableFile, match=r'"a" is not text.*--base64'):
            exporter.write_csv([("a", b"\xff")], stream, CsvWriter(), "utf-8", None, lambda _more: None)
        with pytest.raises(UnreadableFile, match="contains 'Ł', which cannot be encoded in windows-1252"):
            exporter.write_csv([("a", "Ł".encode())], stream, CsvWriter(), "windows-1252", None, lambda _more: None)
        with pytest.raises(UnreadableFile, match='"a" is not a JSON object'):
            exporter.write_csv([("a", b"1")], stream, CsvWriter(columns=("x",)), "utf-8", None, lambda _more: None)


def test_a_new_volume_counts_as_empty(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "lost+found").mkdir()
    (tmp_path / "lost+found" / "#12").touch()
    monkeypatch.setattr(os.path, "ismount", lambda path: path == tmp_path)
    exporter.check_target(tmp_path, is_directory=True, is_forced=False)
    with (
        pytest.raises(UnreadableFile, match="a key would overwrite the"),
        exporter.atomic_directory(tmp_path) as place,
    ):
        directory.write(place, "lost+found/a", b"1")
    with exporter.atomic_directory(tmp_path) as place:
        directory.write(place, "a", b"1")
    assert list(directory.files(tmp_path)) == [tmp_path / "a"]


def test_only_the_directory_of_a_volume_is_skipped_as_lost_and_found(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    plain, volume, link = tmp_path / "plain", tmp_path / "volume", tmp_path / "link"
    monkeypatch.setattr(os.path, "ismount", lambda path: path == volume)
    link.symlink_to(volume)
    directory.write(plain, "lost+found/a", b"1")
    monkeypatch.chdir(plain)
    assert list(directory.files(Path())) == [Path("lost+found/a")]
    directory.write(volume, "lost+found", b"1")
    assert list(directory.files(volume)) == [volume / "lost+found"]
    (volume / "lost+found").unlink()
    directory.write(volume, "lost+found/#12", b"1")
    assert list(directory.files(link)) == []


def test_an_unfinished_export_is_neither_imported_nor_overwritten(tmp_path: Path) -> None:
    with exporter.atomic_directory(tmp_path) as place:
        directory.write(place, "a", b"1")
        with pytest.raises(UnreadableFile, match="in progress or was killed"):
            list(directory.read(tmp_path))
        with pytest.raises(UnreadableFile, match="in progress or was killed"):
            exporter.check_target(tmp_path, is_directory=True, is_forced=False)
