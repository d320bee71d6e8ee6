"""The changes of a prefix, watches from retained revisions, and reverts, through the clients and the command line."""

from __future__ import annotations

import asyncio
import csv
import io
import json
from collections.abc import Iterator
from contextlib import closing
from datetime import timedelta
from http.client import HTTPConnection, IncompleteRead
from typing import Any

import pytest

from tests.api.resp.wire import Wire
from tests.cli.data.test_commands import output_of, run
from tests.documentation.pages import blocks
from tests.model.node import HOST, ListeningNode
from vaultdb import AsyncClient, Client
from vaultdb.api.gateway.history import HistoryClient
from vaultdb.client import JSON, Entry, Key
from vaultdb.errors import BadRequest, Compacted, Conflict, PreconditionFailed, Unreadable

HISTORY = 5


@pytest.fixture
def node(monkeypatch: pytest.MonkeyPatch) -> Iterator[ListeningNode]:
    with ListeningNode(history_revisions=HISTORY, start_ms=1_700_000_000_000, announces_native_port=True) as node:
        monkeypatch.setenv("VAULTDB_NODES", f"{HOST}:{node.http_port}")
        yield node


@pytest.fixture
def vault(node: ListeningNode) -> Iterator[Client[bytes]]:  # noqa: ARG001
    with Client() as client:
        yield client


def push_out_of_history(vault: Client[bytes]) -> None:
    for _ in range(HISTORY + 1):
        vault.put("other", b"")


def get(node: ListeningNode, target: str, method: str = "GET") -> tuple[Any, bytes]:
    connection = HTTPConnection(HOST, node.http_port)
    try:
        connection.request(method, target)
        response = connection.getresponse()
        return response.headers, response.read()
    finally:
        connection.close()


def test_changes_are_listed_between_two_times_with_their_authors(
    node: ListeningNode, vault: Client[bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("vaultdb.client._core.revisions.history._PAGE_ROWS", 1)
    vault.set_retention("risk/")
    with Client(token=node.token("desk7")) as desk:
        first = desk.put_many({"risk/b": b"1", "risk/a": b"1", "other": b"1"})
        node.advance(0.1)
        desk.put("risk/a", b"2", ttl_s=0.1)
    node.advance(0.1)
    push_out_of_history(vault)
    node.advance(0.1)
    last = vault.put("risk/c", b"3")
    changes = vault.using(read="session").changes("risk/", from_revision=first)
    found = [next(changes)]
    vault.put("risk/later", b"")
    found += changes
    assert [(one.revision, one.key, one.value, one.by, one.cause) for one in found] == [
        (first, "risk/a", b"1", "desk7", None),
        (first, "risk/b", b"1", "desk7", None),
        (first + 1, "risk/a", b"2", "desk7", None),
        (first + 2, "risk/a", None, None, "ttl_over"),
        (last, "risk/c", b"3", None, None),
    ]
    assert changes.missing_before is None
    begin, end, moment = found[2].time, found[3].time, timedelta(milliseconds=1)
    assert begin is not None
    assert end is not None
    assert list(vault.changes("risk/", from_revision=begin, to_revision=end)) == found[2:4]
    assert list(vault.changes("risk/", from_revision=begin + moment, to_revision=end - moment)) == []
    assert list(vault.changes("risk/", limit=1)) == found[:1]
    too_early = vault.changes("risk/", from_revision=begin - timedelta(days=1), to_revision=last)
    assert (list(too_early), too_early.missing_before) == (found, first)


def test_an_unreadable_value_does_not_end_the_list(vault: Client[bytes]) -> None:
    vault.put_many({"r/a": b"{", "r/b": b"1"})
    changes = vault.using(codec=JSON).changes("r/")
    with pytest.raises(Unreadable, match="r/a"):
        next(changes)
    assert [one.value for one in changes] == [1]


def test_all_interfaces_export_the_same_csv(
    node: ListeningNode, vault: Client[bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("vaultdb.api.http.blueprints.history.ROWS_MAX", 2)
    monkeypatch.setattr("vaultdb.client._core.revisions.history._PAGE_ROWS", 2)
    for value in (b"=1+1", b"-5", 'é,"\n'.encode(), b"\xff"):
        vault.put("@r", value)
    vault.delete("@r")

    async def export() -> str:
        async with AsyncClient() as client:
            assert [one.revision async for one in client.changes("@")] == [1, 2, 3, 4, 5]
            await client.changes("@").write_csv(text := io.StringIO(newline=""))
            return text.getvalue()

    file = io.StringIO(newline="")
    assert vault.using(codec=JSON).changes("@").write_csv(file) == 5
    rows = list(csv.DictReader(io.StringIO(file.getvalue(), newline="")))
    assert [(row["change"], row["value"], row["value_base64"]) for row in rows] == [
        ("put", "'=1+1", ""), ("put", "-5", ""), ("put", 'é,"\n', ""), ("put", "", "/w=="), ("deleted", "", ""),
    ]  # fmt: skip
    assert (rows[0]["key"], rows[0]["time"]) == ("'@r", "2023-11-14T22:13:20.000Z")
    assert asyncio.run(export()) == file.getvalue()
    assert run("history", "--prefix", "@", "--csv").stdout_bytes.decode() == file.getvalue()
    assert get(node, "/history?prefix=@&format=csv")[1].decode() == file.getvalue()
    push_out_of_history(vault)
    headers, body = get(node, "/history?prefix=@&format=csv", "HEAD")
    assert (headers["Vaultdb-Missing-Before"], body) == ("7", b"")


def test_a_purged_value_is_listed_as_such_but_not_replayed(node: ListeningNode, vault: Client[bytes]) -> None:
    vault.set_retention("r/")
    with Client(token=node.token("desk7")) as desk:
        first = desk.put("r/a", b"secret")
    vault.put("r/a", b"1")
    vault.purge("r/a")
    for by in ("desk7", None):
        found = [(one.value, one.deleted, one.purged, one.by) for one in vault.using(codec=JSON).changes("r/")]
        assert found == [(None, False, True, by), (1, False, False, None)]
        text = get(node, "/history?prefix=r/&format=csv")[1].decode()
        assert f",r/a,purged,,,{by or ''}," in text
        assert run("history", "--prefix", "r/", "--csv").stdout_bytes.decode() == text
        assert "\tpurged" in output_of("history", "--prefix", "r/")
        assert json.loads(output_of("history", "--prefix", "r/", "--limit", "1", "--json"))["purged"]
        with vault.watch("r/", from_revision=first) as watch:
            assert next(watch).changes == {"r/a": b"1"}
        push_out_of_history(vault)


def test_a_csv_file_is_aborted_if_changes_go_missing(
    node: ListeningNode, vault: Client[bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("vaultdb.api.http.blueprints.history.ROWS_MAX", 1)
    read = HistoryClient.read

    async def pruned_after_the_first_page(client: HistoryClient, spec: Any) -> Any:
        return (await read(client, spec))._replace(missing_before=3 if spec.revision else None)

    monkeypatch.setattr(HistoryClient, "read", pruned_after_the_first_page)
    vault.put("r", b"1")
    vault.put("r", b"2")
    with pytest.raises(IncompleteRead):
        get(node, "/history?prefix=r&format=csv")


def test_the_command_lists_a_prefix(vault: Client[bytes]) -> None:
    vault.put("risk/a", b"1")
    vault.delete("risk/a")
    assert "vaultdb history --prefix risk/" in run("history", "risk/").stderr
    lines = [line.split("\t") for line in output_of("history", "--prefix", "risk/").splitlines()]
    assert [(revision, *rest) for revision, _, *rest in lines] == [
        ("1", "put", "risk/a", "1"),
        ("2", "deleted", "risk/a"),
    ]
    output = json.loads(output_of("history", "--prefix", "risk/", "--from", "2", "--to", lines[1][1], "--json"))
    assert output == {"key": "risk/a", "revision": 2, "time": lines[1][1], "deleted": True}
    push_out_of_history(vault)
    assert "before revision 4 may be missing" in run("history", "--prefix", "risk/").stderr
    for wrong in ([], ["a", "--prefix", "a"], ["a", "--from", "1"], ["a", "--csv"], ["--prefix=a", "--csv", "--json"]):
        assert run("history", *wrong).exit_code == 2


def test_a_watch_replays_what_a_rule_keeps_up_to_a_gap(
    node: ListeningNode, vault: Client[bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("vaultdb.api.gateway.watches.changes._RETAINED_CHANGES", 1)
    vault.set_retention("", count=2)
    first = vault.put_many({"r/b": b"0", "r/a": b"0"})
    for value in (b"1", b"2"):
        vault.put("r/a", value)
    push_out_of_history(vault)
    node.advance(61)
    with pytest.raises(Compacted), vault.watch("r/", from_revision=first) as watch:
        next(watch)
    with pytest.raises(Compacted), vault.watch("\0", from_revision=first) as watch:
        next(watch)  # published messages are not retained
    with vault.watch(key="r/b", from_revision=first) as watch:
        assert next(watch).changes == {"r/b": b"0"}
    with vault.watch("r/", from_revision=first + 1) as watch:
        last = vault.put("r/a", b"3")
        assert [next(watch)[:2] for _ in range(3)] == [
            (revision, {"r/a": value}) for revision, value in ((first + 1, b"1"), (first + 2, b"2"), (last, b"3"))
        ]


def test_a_revert_restores_the_stored_bytes_unless_a_key_has_changed(any_client: Any) -> None:
    client = any_client.using(codec=JSON)
    start_revision = any_client.put_many({"r/a": b"1.50", "r/b": b"1"})
    client.txn(then=[Key("r/a").put(2), Key("r/b").delete(), Key("r/c").put(3)])
    preview = client.preview_revert("r/", to=start_revision)
    assert [one.before for one in preview.differences] == [
        Entry("r/a", 1.5, start_revision), Entry("r/b", 1, start_revision), Entry("r/c", None, 0),
    ]  # fmt: skip
    client.put("r/c", 4)
    with pytest.raises(PreconditionFailed):
        client.revert(preview)
    revision = client.revert("r/", to=start_revision)
    assert any_client.snapshot("r/") == (revision, {"r/a": b"1.50", "r/b": b"1"})
    assert client.revert("r/", to=start_revision) is None
    for target, moment in (("", start_revision), ("r/", None), (preview, start_revision)):
        with pytest.raises(BadRequest):
            client.revert(target, to=moment)
    client.put("r/a", 5, ttl_s=600)
    with pytest.raises(Conflict):
        client.revert("r/", to=start_revision)


@pytest.mark.parametrize("pushed_out", ["nothing", "the writes", "everything"])
def test_a_preview_warns_of_keys_that_had_a_ttl(node: ListeningNode, vault: Client[bytes], pushed_out: str) -> None:
    vault.set_retention("r/")
    with Client(token=node.token("desk7")) as desk:
        bound = [Key(key).put(b"1", ttl_s=1) for key in ("r/expired", "r/overwritten")]
        start_revision = desk.txn(then=[Key("r/plain").put(b"1"), *bound, Key("r/renewed").put(b"1")]).revision
    with closing(Wire(node.native_port)) as redis:
        redis.ask("PEXPIRE", "r/renewed", 1_000)
    if pushed_out == "the writes":
        push_out_of_history(vault)
        start_revision += HISTORY + 1
    vault.put_many({"r/overwritten": b"2", "r/plain": b"2"})
    node.advance(1)
    if pushed_out == "everything":
        push_out_of_history(vault)
    assert vault.preview_revert("r/", to=start_revision).had_ttl == ["r/expired", "r/overwritten", "r/renewed"]
    assert [one.by for one in vault.changes("r/", limit=1)] == ["desk7"]
    assert run("revert", "r/", "--to", str(start_revision), "--yes").stderr.count("will never expire") == 3


def test_the_programs_of_the_documentation(vault: Client[bytes]) -> None:
    for value in (b"500", b"900", b"500"):
        vault.put("risk/AAPL", value)
    for block in blocks("docs/developing/history.md"):
        if block.language == "python":
            exec(block.text, {})
    assert [one.value for one in vault.changes("risk/", from_revision=4)] == [b"900", b"500"]
