"""A Redis string that looks like a hash keeps its type in the history, in exports, in reverts and in restores."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import pytest

from tests.api.resp.wire import Wire
from tests.cli.data.test_commands import run
from tests.client.test_changes import HISTORY, get, push_out_of_history, vault
from tests.maintenance.archives import ArchivedCluster
from tests.maintenance.test_backup import command, config
from tests.model.node import HOST, ListeningNode
from vaultdb import Client
from vaultdb.kv import commands
from vaultdb.kv.store import STRING_MARK, root_or_mark
from vaultdb.maintenance.archive import undo
from vaultdb.storage.snapshots.inspection import open_read_only

__all__ = ["config", "vault"]

VALUE = b'{"f":"1"}'
TYPES = {"r/changed": b"string", "r/deleted": b"string", "r/hash": b"hash", "r/kept": b"string", "r/ttl": b"string"}
STRINGS = [key for key, kind in TYPES.items() if kind == b"string"]


@pytest.fixture
def node(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[ListeningNode]:
    is_native = getattr(request, "param", "native") == "native"
    with ListeningNode(history_revisions=HISTORY, start_ms=1_700_000_000_000, announces_native_port=is_native) as node:
        monkeypatch.setenv("VAULTDB_NODES", f"{HOST}:{node.http_port}")
        yield node


@pytest.fixture
def wire(node: ListeningNode) -> Iterator[Wire]:
    with closing(Wire(node.native_port)) as wire:
        yield wire


def write(wire: Wire) -> None:
    sets = [("SET", key, VALUE, *["EX", 99] * (key == "r/ttl")) for key in STRINGS]
    wire.ask_all([("MULTI",), *sets, ("HSET", "r/hash", "f", 1), ("EXEC",)])


def change(wire: Wire) -> None:
    changes = ("HSET", "r/changed", "f", 2), ("SET", "r/hash", '{"f":"2"}'), ("DEL", "r/deleted", "r/ttl")
    wire.ask_all([("MULTI",), *changes, ("EXEC",)])


def types(wire: Wire, prefix: str = "") -> dict[str, bytes]:
    assert wire.ask("MGET", *(prefix + key for key in TYPES)) == [VALUE] * len(TYPES)
    return {key: wire.ask("TYPE", prefix + key) for key in TYPES}


def succeeds(*arguments: str) -> str:
    done = run(*arguments)
    assert done.exit_code == 0, done.output
    return done.stderr


@pytest.mark.parametrize(
    ("source", "node"),
    [("history", "http"), ("history", "native"), ("an earlier rule", "native"), ("a later rule", "native")],
    indirect=["node"],
)
def test_the_history_keeps_the_type(node: ListeningNode, vault: Client[bytes], wire: Wire, tmp_path: Path, source: str):
    if source == "an earlier rule":
        vault.set_retention("r/")
    write(wire)
    if source == "a later rule":
        vault.set_retention("r/")
    then = str(vault.put("other", b""))
    change(wire)
    if source != "history":
        push_out_of_history(vault)
    found = json.loads(get(node, f"/keys?prefix=r/&type=string&at_revision={then}")[1])
    assert [row["key"] for row in found["keys"]] == STRINGS
    assert succeeds("export", str(file := tmp_path / "keys.jsonl"), "--prefix", "r/", "--at", then) == ""
    warnings = succeeds("revert", "r/", "--to", then, "--yes")
    assert (types(wire), warnings.count("had a ttl")) == (TYPES, source != "a later rule")
    assert [row["key"] for row in map(json.loads, file.read_text().splitlines()) if "redis_string" in row] == STRINGS


@pytest.fixture
def archived(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[ArchivedCluster]:
    """An archive whose revision 2 has TYPES. Its base backup has some of the keys, and its log the others."""
    monkeypatch.setattr(undo, "_CATCH_UP_MS", 0)
    puts = [(commands.op_put_string if key in STRINGS else commands.op_put)(key.encode(), VALUE) for key in TYPES]
    with ArchivedCluster.writing(tmp_path / "archive") as cluster:
        cluster.write(commands.txn([], puts[:2]))
        cluster.base()
        cluster.write(commands.txn([], puts[2:]))
        yield cluster


@pytest.mark.usefixtures("archived")
def test_an_archive_keeps_the_type(wire: Wire, tmp_path: Path):
    archive, file = ("--archive", str(tmp_path / "archive")), str(tmp_path / "keys.jsonl")
    succeeds("export", file, *archive)
    succeeds("import", file, "--prefix", "copy/")
    succeeds("revert", "r/", "--to", "2", "--yes", *archive)
    assert types(wire) == types(wire, "copy/") == TYPES
    assert "4 Redis strings" in succeeds("export", str(tmp_path / "keys.csv"), *archive)


@pytest.mark.parametrize("source", ["backup", "archive"])
def test_a_restore_keeps_the_type(archived: ArchivedCluster, config, tmp_path: Path, source: str):
    done = command(config, "restore", str(archived.backup() if source == "backup" else tmp_path / "archive"))
    assert done.exit_code == 0, done.output
    with open_read_only(config.node(1).database_dir) as engine:
        found = engine.read([key.encode() for key in TYPES])
    assert [root_or_mark(one) == STRING_MARK for one in found] == [key in STRINGS for key in TYPES]


@pytest.mark.parametrize("at", [(), ("--at", "1")], ids=["now", "earlier"])
@pytest.mark.parametrize("kind", ["csv", "directory"])
def test_a_format_without_types_warns(wire: Wire, tmp_path: Path, kind: str, at: tuple[str, ...]):
    write(wire)
    warning = succeeds("export", target := str(tmp_path / "keys"), "--format", kind, *at)
    assert "4 Redis strings" in warning
    assert "--format jsonl" in warning
    succeeds("import", target, "--format", kind, "--prefix", "copy/")
    assert types(wire, "copy/") == dict.fromkeys(TYPES, b"hash")
    assert succeeds("export", str(tmp_path / "hash"), "--format", kind, "--prefix", "r/hash", *at) == ""


def test_a_long_value_that_only_resembles_a_hash_is_exported_as_a_plain_value(wire: Wire):
    wire.ask("SET", "k", value := json.dumps({"n": 1, "text": "x" * 5_000}))
    for at in ((), ("--at", "1")):
        assert json.loads(run("export", "-", *at).stdout) == {"key": "k", "value": value}


def test_only_a_transaction_can_put_a_string(node: ListeningNode, wire: Wire):
    assert wire.ask("VAULT.TXN", "THEN", "PUTSTRING", "a", VALUE, "PUTSTRING", "b", "text") == [1, 1, 1, 1]
    assert wire.ask_all([("TYPE", "a"), ("GET", "b")]) == [b"string", b"text"]
    assert "only in a transaction" in wire.ask("VAULT.BATCH", "PUTSTRING", "a", VALUE)
    assert "only in a transaction" in post(node, "/batch", {"operations": [{"put_string": "a", "value": "1"}]})
    assert "cannot be used with put_string" in post(node, "/txn", {"then": [{"put_string": "a", "ttl_ms": 1}]})


def post(node: ListeningNode, path: str, document: object) -> str:
    with closing(HTTPConnection(HOST, node.http_port)) as connection:
        connection.request("POST", path, json.dumps(document))
        return connection.getresponse().read().decode()
