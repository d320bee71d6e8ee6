"""Tests that `vaultdb log dump` and `vaultdb log verify` report what recovery would do, without changing the log."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result

from tests.consensus.log_harness import LOG_ID, VOTERS, Harness, change, entry, open_log
from tests.consensus.power_cuts import State
from vaultdb.cli import cli
from vaultdb.consensus.log.files import segment_path
from vaultdb.consensus.log.segment_reader import SegmentFile
from vaultdb.errors import CorruptData
from vaultdb.maintenance import loginspect
from vaultdb.raft.membership import Membership
from vaultdb.raft.messages import Entry, EntryKind
from vaultdb.raft.state import HardState, Snapshot

GROWN = Membership((1, 2, 3, 4), context='{"cluster_id": "abc"}')


@pytest.fixture
def harness(tmp_path: Path) -> Iterator[Harness]:
    harness = Harness(tmp_path / "node" / "log")
    harness.append(Entry(1, 1, EntryKind.NOOP, b""), change(2, GROWN), hard_state=HardState(1, 2, 0), notes=b"notes")
    for index in range(3, 12):
        harness.append(entry(index), hard_state=HardState(1, 2, index - 1))
    yield harness
    harness.close()


def run(*arguments: str | Path) -> Result:
    return CliRunner().invoke(cli, ["log", *map(str, arguments)])


def content_of(directory: Path) -> State:
    return {path.name: path.read_bytes() for path in directory.iterdir()}


def rows_of(path: Path) -> list[dict[str, Any]]:
    result = run("dump", "--json", path)
    assert result.exit_code == 0, result.output
    return [json.loads(line) for line in result.output.splitlines()]


def test_a_dump_has_every_segment_record_and_entry(harness: Harness) -> None:
    rows = rows_of(harness.directory)
    headers = [row for row in rows if row["row"] == "segment"]
    assert [row["file"] for row in headers] == [path.name for path in harness.files]
    first = headers[0]["header"]
    assert (first["cluster"], first["node"], int(first["incarnation"], 16)) == ("test", 3, LOG_ID)
    assert first["membership"]["voters"] == list(VOTERS.voters)
    entries = [entry for row in rows if row["row"] == "write" for entry in row["entries"]]
    assert [one["index"] for one in entries] == list(range(1, 12))
    assert [one["kind"] for one in entries[:3]] == ["no-op", "membership", "command"]
    assert entries[1]["membership"]["context"] == {"cluster_id": "abc"}
    write = next(row for row in rows if row["row"] == "write")
    assert (write["term"], write["vote"], write["commit"], write["notes_bytes"]) == (1, 2, 0, 5)
    assert [row["state"] for row in rows if row["row"] == "end"] == ["whole"] * len(headers)


def test_an_offset_in_a_dump_points_to_the_payload(harness: Harness) -> None:
    for row in rows_of(harness.directory):
        for one in row.get("entries", []):
            data = segment_path(harness.directory, row["segment"]).read_bytes()
            if one["kind"] == "command":
                assert data[one["offset"] : one["offset"] + one["bytes"]] == entry(one["index"]).payload


def test_the_human_readable_dump_has_the_same_content(harness: Harness) -> None:
    text = run("dump", harness.directory).output
    assert "segment 1  0000000000000001.log" in text
    assert "version 2, node 3 of cluster 'test', incarnation fedcba9876543210, after index 0 (term 0)" in text
    assert (
        "term 1, vote for node 2, commit 0, 5 bytes of notes; entries 1 to 2 of term 1: 1 no-op, 1 membership" in text
    )
    assert '2: membership {"auto_leave"' in text
    assert text.splitlines()[-1].endswith("end: whole")


def test_entry_kind_names_match_the_raft_core() -> None:
    assert [loginspect._kind(kind) for kind in EntryKind] == ["no-op", "command", "membership"]
    assert loginspect._kind(9) == "kind 9"


@pytest.mark.parametrize("where", ["data", "log", "file"])
def test_an_intact_log_of_a_running_node_is_clean(harness: Harness, where: str) -> None:
    """The log is open, so it ends with the mark and zeros."""
    path = {"data": harness.directory.parent, "log": harness.directory, "file": harness.files[-1]}[where]
    before = content_of(harness.directory)
    verified = run("verify", path)
    assert verified.exit_code == 0
    assert "no damage" in verified.output
    assert run("dump", path).exit_code == 0
    assert content_of(harness.directory) == before


def test_a_torn_tail_is_not_damage_and_is_left_unchanged(harness: Harness) -> None:
    harness.close()
    with harness.files[-1].open("ab") as newest:
        newest.write(b"VLR1torn")
    before = content_of(harness.directory)
    verified = run("verify", harness.directory)
    assert verified.exit_code == 0
    assert f"{harness.files[-1].name}: torn tail" in verified.output
    assert "No action is needed" in verified.output
    assert rows_of(harness.directory)[-1]["state"] == "torn"
    assert content_of(harness.directory) == before
    harness.open()


def test_a_partly_created_segment_is_not_damage(harness: Harness) -> None:
    segment_path(harness.directory, len(harness.files) + 1).write_bytes(b"VLR")
    verified = run("verify", harness.directory)
    assert verified.exit_code == 0
    assert "is an incomplete new segment" in verified.output


@pytest.mark.parametrize("number", [1, 2, -1])
def test_damage_is_reported_with_its_location_and_a_remedy(harness: Harness, number: int) -> None:
    damaged = harness.files[number - 1 if number > 0 else number]
    data = bytearray(damaged.read_bytes())
    data[250] ^= 1
    damaged.write_bytes(data)
    verified = run("verify", harness.directory)
    assert verified.exit_code == 1
    assert f"{damaged.name} is damaged at offset" in verified.output
    assert "rebuild" in verified.output
    states = [row["state"] for row in rows_of(harness.directory) if row["row"] == "end"]
    assert states.count("damaged") == 1


@pytest.mark.long
def test_verify_agrees_with_recovery_on_every_flipped_byte(harness: Harness) -> None:
    """Planted bug: any check that only one of the two performs."""
    harness.close()
    whole = content_of(harness.directory)
    for name, data in whole.items():
        for position in range(0, len(data), 3):
            damaged = harness.directory / name
            damaged.write_bytes(data[:position] + bytes([data[position] ^ 4]) + data[position + 1 :])
            is_clean = loginspect.verify(harness.directory).is_clean
            if is_clean:
                open_log(harness.directory).close()
            else:
                with pytest.raises(CorruptData):
                    open_log(harness.directory)
            for other, content in whole.items():
                (harness.directory / other).write_bytes(content)
    harness.open()


def test_missing_and_foreign_segments_are_reported(harness: Harness, tmp_path: Path) -> None:
    middle = harness.files[1]
    data = middle.read_bytes()
    middle.unlink()
    verified = run("verify", harness.directory)
    assert verified.exit_code == 1
    assert "Segments 2 to 2 are missing between 1 and 3." in verified.output
    other = open_log(tmp_path / "other", log_id=7)
    tail = other.tail()
    for index in range(1, 12):
        other.written(tail.write(None, [entry(index)], harness.segment_bytes))
    middle.write_bytes(segment_path(tmp_path / "other", 2).read_bytes())
    verified = run("verify", harness.directory)
    assert "belong to different logs of this node" in verified.output
    middle.write_bytes(data)
    tail.close()
    other.close()


def test_a_log_that_is_shorter_than_its_commit_is_damaged(harness: Harness) -> None:
    harness.append(entry(12), hard_state=HardState(1, 2, 99))
    verified = run("verify", harness.directory)
    assert verified.exit_code == 1
    assert "The log ends at index 12, but index 99 was committed." in verified.output
    harness.append(entry(13), hard_state=HardState(1, 2, 12))


def test_segments_before_the_start_of_the_log_are_ignored(harness: Harness) -> None:
    void = harness.files[0], b"damaged"
    harness.append(snapshot=Snapshot(50, 1, GROWN))
    void[0].write_bytes(void[1])
    verified = run("verify", harness.directory)
    assert verified.exit_code == 0
    assert "1 segments" in verified.output


def test_a_record_written_during_the_read_is_not_damage(harness: Harness, monkeypatch: pytest.MonkeyPatch) -> None:
    """The first read sees a partly written record followed by complete ones.

    Planted bug: not reading the file again.
    """
    newest = harness.files[-1]
    whole = newest.read_bytes()
    torn = bytearray(whole)
    torn[200:204] = b"torn"
    reads = iter([bytes(torn), whole])
    monkeypatch.setattr(Path, "read_bytes", lambda _path: next(reads))
    segment = SegmentFile(newest, len(harness.files), is_last=True)
    end = segment.header_bytes
    for _, after, _ in segment.writes():
        end = after
    assert end < 204
    assert segment.ending(end).state.value == "whole"


@pytest.mark.parametrize("command", ["dump", "verify"])
@pytest.mark.parametrize("kind", ["nothing", "empty", "file", "data"])
def test_an_invalid_path_is_reported_without_a_traceback(tmp_path: Path, command: str, kind: str) -> None:
    path = tmp_path / "thing"
    if kind == "file":
        path.write_text("no log")
    elif kind in ("empty", "data"):
        (path / "log" if kind == "data" else path).mkdir(parents=True)
    refused = run(command, path)
    assert refused.exit_code == 2
    assert str(path) in refused.output
    assert "Traceback" not in refused.output
