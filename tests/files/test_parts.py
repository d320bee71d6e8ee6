"""Collections in JSON Lines: the checks of a file, and the command that builds keys from its parts."""

from __future__ import annotations

import json

import pytest

from tests.api.load.ports import with_ports
from tests.api.resp.patient_client import PatientClient
from vaultdb.files import importer, sources
from vaultdb.files.layout import ImportOptions


def part(number=0, more=False, kind="list", **fields):
    return {"vaultdb_type": kind, "part": number, "more": more, "elements": [str(number)], **fields}


@pytest.mark.parametrize(
    ("lines", "fault"),
    [
        ([part(0, True), part(1)], None),
        ([part(0, True)], "part 1 is missing"),
        ([part(0, True), part(key="other")], "part 1 is missing"),
        ([part(0, True), part(2)], "does not follow part 1"),
        ([part(0, True), part(1, kind="set")], "does not follow part 0"),
        ([part(0, True), part(1), part()], "is already in line 2"),
        ([part(kind="tree")], "must be one of"),
        ([part(groups=[])], "a list has no field 'groups'"),
        ([part(elements=[])], "no elements"),
        ([part(elements=[1])], "Expected `str`"),
        ([part(elements=[{"base64": "?"}])], "base64"),
        ([part(elements=["x" * (2**20 + 1)])], "size limit"),
        ([part(kind="zset", elements=[["a", "nan"]])], "Expected `float`"),
        ([part(kind="stream", elements=[["1", ["f", "v"]]])], "stream id"),
        ([part(kind="stream", elements=[["1-1", ["f"]]])], "fields and values"),
        ([part(ttl_ms=-1)], "at least 0"),
    ],
)
def test_a_file_is_checked_before_anything_is_written(tmp_path, lines, fault):
    path = tmp_path / "keys.jsonl"
    path.write_text("\n".join(json.dumps({"key": "k", **line}) for line in lines))
    faults = importer.check(sources.inspect(path, None, ImportOptions())).faults
    assert fault in faults[0].reason if fault else not faults


@pytest.mark.parametrize("database", [0, 3])
def test_a_key_appears_only_with_its_last_part(database):
    async def scenario(ports):
        async def send(run, fields, mode="NX"):
            return (await client.ask(("VAULT.IMPORT", run, mode, "k", json.dumps(fields))))[0][0]

        client = await PatientClient.logged_in(ports, "root")
        await client.ask(("SELECT", database))
        assert [await send("a", part(0, True)), await send("a", part(1, True))] == [1, 1]
        assert await send("b", part(0, True)) == 1
        assert "another import" in await send("a", part(1))
        assert "another import" in await send("b", part(2))
        exists, ttl_s = await client.ask(("EXISTS", "k"), ("TTL", "k.vaultdb-import"))
        assert exists == 0 < ttl_s
        assert await send("b", part(1)) == 1
        assert await send("c", part(elements=["0", "other"])) == 0
        assert await send("c", part(elements=["0", "1"])) == 1
        assert "not greater" in await send("c", part(kind="stream", elements=[["1-1", ["f", "v"]]] * 2), "REPLACE")
        assert await client.ask(("KEYS", "*"), ("LRANGE", "k", 0, -1), ("TTL", "k")) == [[b"k"], [b"0", b"1"], -1]

    with_ports(scenario)
