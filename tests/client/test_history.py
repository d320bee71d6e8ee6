"""History reads through both clients and the commands, on a real node that keeps few revisions."""

from __future__ import annotations

import json
import random
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from tests.cli.data.test_commands import output_of, run
from tests.client.conftest import HISTORY_REVISIONS
from vaultdb import Client, errors
from vaultdb.cli.connection import EXIT_NO
from vaultdb.client import JSON, Difference, Entry
from vaultdb.testing import MemoryNode

pytestmark = pytest.mark.system


def test_reading_a_key_at_a_past_revision(client: Any) -> None:
    first = client.put("a b?", b"\xff")
    second = client.put("a b?", b"2")
    client.delete("a b?")
    assert client.at(first).get("a b?") == b"\xff"
    assert client.at(second).entry("a b?") == Entry("a b?", b"2", second)
    assert client.at(second + 1).get("a b?") is None
    assert client.using(codec=JSON).at(second).get("a b?") == 2
    with pytest.raises(errors.BadRequest, match=f"no revision {second + 9} yet"):
        client.at(second + 9).get("a b?")


def test_reading_a_range_and_many_keys_at_a_past_revision(client: Any) -> None:
    first = client.put_many({"r/a": b"1", "r/b": b"1", "r/c": b"1"})
    client.put_many({"r/a": b"2", "r/c": b"2"})
    client.delete("r/b")
    then = client.at(first)
    assert then.get_many(["r/c", "r/a", "r/b"]) == {"r/c": b"1", "r/a": b"1", "r/b": b"1"}
    scan = then.scan("r/", end="", limit=3)
    assert [(entry.key, entry.value, entry.revision) for entry in scan] == [
        (key, b"1", first) for key in ("r/a", "r/b", "r/c")
    ]
    assert scan.revision == first
    (change,) = client.history("r/a", limit=1)
    assert [entry.key for entry in client.at(change.time).scan(start="r/b", end="s", keys_only=True)][-1] == "r/c"


def test_the_state_at_every_revision_is_what_a_watch_has_seen() -> None:
    """Planted bug: the search skips the oldest change that it needs."""
    source = random.Random(3)
    keys = [f"k/{number}" for number in range(8)]
    with MemoryNode() as node, Client(node.address) as client, client.watch("k/") as changes:
        for number in range(60):
            some = source.sample(keys, source.randint(1, 3))
            match source.randrange(4):
                case 0:
                    client.delete(some[0])
                case 1:
                    client.put(some[0], b"%d" % number, ttl_s=1.0)
                    node.advance(source.uniform(0.0, 2.0))
                case _:
                    client.put_many(dict.fromkeys(some, b"%d" % number))
        last = client.put("k/last", b"1")
        state: dict[str, bytes] = {}
        seen: dict[int, dict[str, bytes]] = {}
        for event in changes:
            state = {key: value for key, value in {**state, **event.changes}.items() if value is not None}
            seen[event.revision] = state
            if event.revision == last:
                break
        assert len(seen) > 50
        for revision, expected in seen.items():
            assert {entry.key: entry.value for entry in client.at(revision).scan("k/")} == expected, revision


def test_the_changes_of_a_key_and_the_oldest_that_is_kept(client: Any) -> None:
    old = client.put("a", b"old")
    for number in range(HISTORY_REVISIONS + 2):
        client.put("a", b"%d" % number)
    found = client.history("a")
    assert [change.value for change in found[:2]] == [b"11", b"10"]
    assert len(found) <= HISTORY_REVISIONS
    assert client.history("a", limit=1) == found[:1]
    with pytest.raises(errors.Compacted) as caught:
        client.at(old).get("a")
    oldest = caught.value.about["oldest_revision"]
    assert old < oldest <= found[-1].revision
    client.delete("a")
    assert client.history("a")[0].deleted


def test_reading_a_key_at_a_past_time(client: Any) -> None:
    """Times come from the leader's clock, which here is this machine's clock."""
    client.put("timed", b"1")
    (change,) = client.history("timed", limit=1)
    assert abs(change.time - datetime.now(UTC)) < timedelta(minutes=10)
    client.put("timed", b"2")
    later = client.history("timed", limit=1)[0].time
    assert later >= change.time
    assert client.at(later).get("timed") == b"2"
    assert client.at(datetime.now(UTC) + timedelta(seconds=5)).get("timed") == b"2"
    with pytest.raises(errors.Compacted) as caught:
        client.at(change.time - timedelta(days=1)).get("timed")
    assert caught.value.about["oldest_time"]


def test_a_diff_lists_the_changed_keys(client: Any) -> None:
    client.put_many({"r/a": b"1", "r/b": b"1", "r/c": b"1"})
    start_revision = client.put("other", b"1")
    changed = client.put_many({"r/a": b"2", "r/d": b"2", "r/c": b"1", "other": b"2"})
    client.delete("r/b")
    expected = [
        Difference("r/a", Entry("r/a", b"1", start_revision - 1), Entry("r/a", b"2", changed), False),
        Difference("r/b", Entry("r/b", b"1", start_revision - 1), Entry("r/b", None, 0), False),
        Difference("r/d", Entry("r/d", None, 0), Entry("r/d", b"2", changed), False),
    ]
    found = client.diff("r/", from_revision=start_revision)
    # Once older changes are discarded, the node cannot know that a key did not exist before.
    assert found[:2] == expected[:2]
    assert found[2]._replace(before=expected[2].before) == expected[2]
    assert [one.key for one in client.diff("r/", from_revision=start_revision, to_revision=changed)] == ["r/a", "r/d"]
    client.put("r/a", b"3", ttl_s=86_400)
    assert client.diff(start="r/a", end="r/b", from_revision=start_revision)[0].bound


def test_the_commands_show_history(address: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("VAULTDB_NODES", address)
    first = int(output_of("put", "shown/a", "1"))
    output_of("put", "shown/a", "\x1b[2J")
    output_of("del", "shown/a")
    assert output_of("get", "shown/a", "--at", str(first)) == "1\n"
    assert run("get", "shown/a", "--at", str(first + 2)).exit_code == EXIT_NO
    assert output_of("scan", "shown/", "--at", str(first)) == "shown/a\t1\n"
    assert run("scan", "shown/", "--at", str(first), "--reverse").exit_code == 2
    assert output_of("export", "-", "--format", "csv", "--prefix", "shown/", "--at", str(first)).endswith("shown/a,1\n")
    rows = [line.split("\t") for line in output_of("history", "shown/a").splitlines()]
    assert [(fields[0], *fields[2:]) for fields in rows] == [
        (str(first + 2), "deleted"),
        (str(first + 1), "put", "\\x1b[2J"),
        (str(first), "put", "1"),
    ]
    assert output_of("get", "shown/a", "--at", rows[2][1]) == "1\n", "the time that is shown is one to ask for"
    assert run("get", "shown/a", "--at", "tomorrow").exit_code == 2
    assert json.loads(output_of("history", "shown/a", "--limit", "1", "--json"))["deleted"]
    assert output_of("diff", "shown/", "--from", str(first)) == "-\tshown/a\t1\n"
    (line,) = output_of("diff", "shown/", "--from", str(first), "--json").splitlines()
    assert json.loads(line) == {"key": "shown/a", "before": {"value": "1", "revision": first}, "after": None}


def test_a_revert_is_one_step_and_shows_what_it_does(address: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Planted bugs: every revert rewrites keys that already have the right value; a concurrent change is
    overwritten.
    """
    monkeypatch.setenv("VAULTDB_NODES", address)
    with Client(address) as client:
        start_revision = client.put_many({"r/a": b"1", "r/b": b"1"})
        client.put("r/a", b"2")
        client.delete("r/b")
        assert run("revert", "r/", "--to", str(start_revision)).exit_code == 2, "nobody was asked"
        assert client.get("r/a") == b"2"
        output = output_of("revert", "r/", "--to", str(start_revision), "--yes")
        assert output == f"-\tr/a\t2\n+\tr/a\t1\n+\tr/b\t1\n{start_revision + 3}\n"
        assert client.snapshot("r/") == (start_revision + 3, {"r/a": b"1", "r/b": b"1"})
        assert "Nothing to do" in run("revert", "r/", "--to", str(start_revision), "--yes").stderr

        def changed_meanwhile(*_: object, **__: object) -> None:
            client.put("r/a", b"mine")

        client.put("r/a", b"2")
        monkeypatch.setattr("vaultdb.cli.data.history.is_interactive", lambda: True)
        monkeypatch.setattr("vaultdb.cli.data.history.click.confirm", changed_meanwhile)
        assert run("revert", "r/", "--to", str(start_revision)).exit_code == EXIT_NO
        assert client.get("r/a") == b"mine"


def test_a_revert_makes_no_key_permanent_and_guesses_nothing(address: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("VAULTDB_NODES", address)
    with Client(address) as client:
        start_revision = client.put("r/a", b"1")
        client.put("r/a", b"2", ttl_s=86_400)
        assert "remove its TTL or lease" in run("revert", "r/", "--to", str(start_revision), "--yes").stderr
        for _ in range(HISTORY_REVISIONS):
            client.put("other", b"1")
        kept = client.put("other", b"1")
        client.put("r/a", b"3")
        assert "no longer kept" in run("revert", "r/", "--to", str(kept), "--yes").stderr
        assert output_of("diff", "r/", "--from", str(kept)) == "?\tr/a\n+\tr/a\t3\n"
        assert client.get("r/a") == b"3"
        assert run("revert", "", "--to", "1", "--yes").exit_code == 2
