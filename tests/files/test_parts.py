"""Collections in JSON Lines: the checks of a file, and the command that builds keys from its parts."""

from __future__ import annotations

import json
import sys
from unittest.mock import Mock

import pytest

from tests.api.resp.client import PatientClient
from tests.api.served_node import with_ports
from vaultdb.api.resp.commands import importing
from vaultdb.api.resp.txn.pages import PageLoader
from vaultdb.errors import Unavailable
from vaultdb.files import importer, sources
from vaultdb.files.layout import ImportOptions
from vaultdb.files.part_writer import MixedSink
from vaultdb.files.records import PartRecord
from vaultdb.kv.encoding import parts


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
        ([part(redis_string=True)], "a list has no field 'redis_string'"),
    ],
)
def test_a_file_is_checked_before_anything_is_written(tmp_path, lines, fault):
    path = tmp_path / "keys.jsonl"
    path.write_text("\n".join(json.dumps({"key": "k", **line}) for line in lines))
    faults = importer.check(sources.inspect(path, None, ImportOptions())).faults
    assert fault in faults[0].reason if fault else not faults


def records_of_marked_string(tmp_path, **options):
    path, marked = tmp_path / "keys.jsonl", parts.Part("string", 0, False, {parts.ELEMENTS: [b'{"a":"b"}']}, 0, True)
    path.write_text(json.dumps({"key": "k", **json.loads(marked.packed())}))
    return [*sources.inspect(path, None, ImportOptions(**options)).records()]


def test_the_fields_of_a_marked_string_can_be_chosen_like_those_of_a_plain_value(tmp_path):
    assert records_of_marked_string(tmp_path, values=("value",)) == [(1, "k", b'{"a":"b"}')]


def test_only_marked_strings_can_be_imported_without_the_redis_port(tmp_path):
    store, connect, warnings = Mock(), Mock(side_effect=Unavailable("no Redis port")), []
    sink, group = MixedSink(store, connect, "run", warnings.append), records_of_marked_string(tmp_path)
    for name in ("first", "second"):
        sink.put(group, name)
        store.put.assert_called_with([(1, "k", b'{"a":"b"}')], name)
    assert len(warnings) == connect.call_count == 1
    with pytest.raises(Unavailable):
        sink.put([*group, PartRecord(2, "list", json.dumps(part()).encode())], "third")


@pytest.mark.parametrize("database", [0, 3])
def test_a_key_appears_only_with_its_last_part(database):
    async def scenario(ports):
        async def send(run, fields, mode="NX"):
            return (await client.ask(("VAULT.IMPORT", run, mode, "k", json.dumps(fields))))[0][0]

        client = await ports.redis("root", PatientClient)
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


def with_importer(scenario):
    """Run `scenario` with a client, and a function that imports the key `k` from parts and returns the last reply."""

    async def run(ports):
        async def send(*lines, mode="NX"):
            for line in lines:
                ((reply,),) = await client.ask(("VAULT.IMPORT", "run", mode, "k", json.dumps(line)))
            return reply

        client = await ports.redis("root", PatientClient)
        await scenario(client, send)

    with_ports(run)


def test_a_long_line_is_sent_as_several_parts(tmp_path):
    elements, path = [str(number) for number in range(2 * parts.ROWS_MAX + 2)], tmp_path / "keys.jsonl"
    lines = [part(0, True, elements=elements[:-1]), part(1, elements=elements[-1:], ttl_ms=5), part(key="other")]
    path.write_text("\n".join(json.dumps({"key": "k", **line}) for line in lines))
    *found, other = (parts.parse(record.value) for record in sources.inspect(path, None, ImportOptions()).records())
    heads = [(one.number, one.more, one.ttl_ms) for one in (*found, other)]
    assert heads == [(0, True, 0), (1, True, 0), (2, True, 0), (3, False, 5), (0, False, 0)]
    assert [row.decode() for one in found for row in one.sections[parts.ELEMENTS]] == elements


def test_a_part_with_too_many_arrays_is_refused_before_it_is_decoded(monkeypatch):
    async def scenario(client, send):
        assert await send(part(elements=['\\",[{' * 1_000])) == 1
        assert await send(part(elements=["a"] * 1_000)) == 0  # It is compared, and differs.
        monkeypatch.delattr(parts, "parse")
        assert "split it into several parts" in await send(part(elements=[[]] * 600))
        assert await client.ask(("LLEN", "k")) == [1]

    monkeypatch.setattr(importing, "_ARRAYS_MAX", 500)
    with_importer(scenario)


NAMES = [str(number) for number in range(1, 10_001)]


@pytest.mark.long
@pytest.mark.parametrize(
    ("kind", "elements"),
    [
        ("list", NAMES),
        ("set", NAMES),
        ("hash", [[name, ""] for name in NAMES]),
        ("zset", [[name, 1] for name in NAMES]),
        ("stream", [["1-1", NAMES]]),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
@pytest.mark.sources
def test_a_long_part_can_be_interrupted_throughout(monkeypatch, kind, elements):
    """A stretch of work between two checkpoints is measured in function calls."""
    stretches, checkpoint, import_part = [0], PageLoader.checkpoint, importing._import_part

    def count(_frame, event, _argument):
        stretches[-1] += event in ("call", "c_call")

    def counted(*arguments):
        sys.setprofile(count)
        try:
            return import_part(*arguments)
        finally:
            sys.setprofile(None)

    async def scenario(_client, send):
        assert [await send(part(kind=kind, elements=elements)) for _ in range(2)] == [1, 1]

    monkeypatch.setattr("vaultdb.runtime.loop_slices.has_time", lambda: True)
    monkeypatch.setattr(PageLoader, "checkpoint", lambda *all: (stretches.append(0), checkpoint(*all)))
    monkeypatch.setattr(importing, "_import_part", counted)
    with_importer(scenario)
    assert 0 < max(stretches) < 3 * len(NAMES)


def stream_state(entries_read=1, consumer="ann", time_ms=5, deliveries=1):
    groups = {"groups": [["g", "1-1", entries_read]], "consumers": [["g", "ann", time_ms], ["g", "bob", time_ms]]}
    return {"elements": [["1-1", ["f", "v"]]], **groups, "pending": [["g", "1-1", consumer, time_ms, deliveries]]}


@pytest.mark.parametrize(
    ("kind", "first", "last", "same", "different"),
    [
        ("list", ["a", "b"], ["c"], ["a", "b"], [["b", "a"], ["a"], ["a", "b", "c"]]),
        ("set", ["a", "b"], ["c"], ["c", "b", "a"], [["a", "x"], ["a", "a"]]),
        ("hash", [["a", "1"], ["b", "2"]], [["c", ""]], [["b", "2"], ["a", "1"]], [[["a", "1"], ["b", "3"]]]),
        ("zset", [["a", 0], ["b", 2]], [["c", 3]], [["b", 2.0], ["a", -0.0]], [[["a", 0], ["b", 3]]]),
        (
            "stream",
            stream_state(),
            [["2-1", ["f", "v"]]],
            stream_state(time_ms=6),
            [stream_state(entries_read=2), stream_state(consumer="bob"), stream_state(deliveries=2)],
        ),
    ],
)
def test_a_repeated_import_compares_every_part(kind, first, last, same, different):
    def lines(rows, ttl_ms=0):
        sections = rows if isinstance(rows, dict) else {"elements": rows}
        return part(0, True, kind, **sections), part(1, False, kind, elements=last, ttl_ms=ttl_ms)

    async def scenario(client, send):
        assert await send(*lines(first)) == 1
        assert [await send(*lines(rows)) for rows in different] == [0] * len(different)
        assert await send(*lines(same, ttl_ms=3_600_000)) == 1
        keys, ttl_s = await client.ask(("KEYS", "*"), ("TTL", "k"))
        assert (keys, ttl_s > 0) == ([b"k"], True)

    with_importer(scenario)


def test_a_released_entry_belongs_to_no_consumer_and_can_be_claimed_at_once():
    async def scenario(client, send):
        line = part(kind="stream", **stream_state() | {"consumers": [], "pending": [["g", "1-1", "", 0, 1]]})
        assert [await send(line), await send(line)] == [1, 1]
        consumers, claimed = await client.ask(
            ("XINFO", "CONSUMERS", "k", "g"), ("XCLAIM", "k", "g", "bob", 3_600_000, "1-1", "JUSTID")
        )
        assert (consumers, claimed) == ([], [b"1-1"])

    with_importer(scenario)
