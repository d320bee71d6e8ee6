"""The elements of collections through HTTP, `vaultdb get` and JSON Lines, on a real node."""

from __future__ import annotations

import json
from contextlib import closing

import pytest

from tests.api.resp.mixed_data import contents, differing, fill
from tests.api.resp.wire import Wire
from tests.processes import PATIENCE_S, wait_until
from vaultdb.files.part_writer import KeyPart, write
from vaultdb.files.redis_client import RedisAddress, RedisClient
from vaultdb.files.store import TransferStore

pytestmark = pytest.mark.system
COUNT = 4_100


@pytest.fixture(scope="module", autouse=True)
def wire(node):
    with closing(Wire(node.ports(0)["native"])) as wire:
        wire.ask("SELECT", 3)
        fill(wire, COUNT)
        yield wire
        wire.ask_all([("SELECT", 0), ("FLUSHALL",)])


def test_pages(node):
    def get(query):
        return node.request(0, "GET", f"/elements?key=__redis_db3__/{query}")

    page = get("list&offset=7&limit=2").json
    del page["revision"]
    assert page == {"type": "list", "length": COUNT, "offset": 7, "elements": ["7", "8"], "next": 9}
    assert [get("list&offset=99999").json[name] for name in ("elements", "next")] == [[], None]
    assert get("zset&limit=2").json["elements"] == [["low", "-inf"], ["0", 0]]
    assert get("odd&limit=2").json["elements"] == ["", {"base64": "/wA="}]
    assert get("json&offset=1&limit=1").json["elements"] == [["2", "3"]]
    assert get("hash&limit=1000").json["next"] < 1_000, "a page is also limited in bytes"
    group = {"name": "g", "consumers": 3, "pending": 94, "last_delivered_id": "95-1", "lag": COUNT + 1 - 95}
    assert get("stream").json["groups"][0].items() >= group.items()
    assert [get(query).status for query in ("none", "text", "list&limit=1001")] == [404, 400, 400]


@pytest.mark.parametrize("key", ["list", "set", "zset", "hash", "json", "stream"])
def test_pages_in_reverse_have_the_same_elements(node, key):
    def read(query):
        found, start = [], ""
        while start is not None:
            page = node.request(0, "GET", f"/elements?key=__redis_db3__/{key}&limit=1000{query}{start}").json
            found += page["elements"]
            start = None if page["next"] is None else f"&offset={page['next']}"
        assert len(found) == page["length"]
        return found

    assert read("&reverse=true") == read("")[::-1]


def test_a_stream_by_id_and_by_group(node, wire):
    def get(query, key="orders"):
        return node.request(0, "GET", f"/elements?key=__redis_db3__/{key}&{query}")

    def ids(query):
        return [entry for entry, _ in get(f"limit=2&{query}").json["elements"]]

    wire.ask_all([("XADD", "orders", f"{number}-0", "f", "v") for number in (10, 20, 30, 40, 50)])
    lines = [
        "XGROUP CREATE orders g 0",
        "XREADGROUP GROUP g a COUNT 1 STREAMS orders >",
        "XREADGROUP GROUP g b COUNT 2 STREAMS orders >",
        "XCLAIM orders g a 0 10-0 IDLE 3600000",
        "XDEL orders 50-0",
    ]
    wire.ask_all(map(str.split, lines))
    assert [ids(f"id={start}") for start in ("20-0", "(20-0", "21", "41")] == [
        ["20-0", "30-0"], ["30-0", "40-0"], ["30-0", "40-0"], []
    ]  # fmt: skip
    assert [ids(f"reverse=true&id={start}") for start in ("20", "(20-0", "9")] == [["20-0", "10-0"], ["10-0"], []]
    page = get("group=g&limit=2").json
    assert (page["groups"][0]["lag"], page["groups"][0]["undelivered"]) == (None, 1)
    assert [(one["name"], one["pending"]) for one in page["group"]["consumers"]] == [("b", 2), ("a", 1)]
    oldest, second = page["group"]["pending"]
    assert (oldest["id"], oldest["consumer"], oldest["deliveries"], second["id"]) == ("10-0", "a", 2, "20-0")
    assert second["idle_ms"] < 3_600_000 <= oldest["idle_ms"] < oldest["age_ms"]
    for reply, status, message in (
        (get("group=none"), 404, "has no consumer group"),
        (get("id=x"), 400, "must look like"),
        (get("id=1&offset=0"), 400, "cannot be combined"),
        (get("id=1", "list"), 400, "is not a stream"),
        (get("group=g", "json"), 400, "is not a stream"),
    ):
        assert (reply.status, message in reply.json["detail"]) == (status, True), reply.json
    wire.ask("DEL", "orders")


@pytest.mark.parametrize("kind", ["string", "hash", "list", "set", "zset", "stream"])
def test_a_search_by_type_agrees_with_the_type_command(node, wire, kind):
    expected = sorted(key.decode() for key in wire.ask("KEYS", "*") if wire.ask("TYPE", key) in (kind, kind.encode()))
    found, query = [], f"prefix=__redis_db3__/&type={kind}&keys_only=true"
    while query:
        page = node.request(0, "GET", f"/keys?{query}").json
        found += [row["key"].removeprefix("__redis_db3__/") for row in page["keys"]]
        query = page["more"] and f"cursor={page['cursor']}"
    assert found == expected != []


def test_get_prints_the_elements(node):
    def get(key, *options):
        return node.launch("get", f"__redis_db3__/{key}", *options).stdout.splitlines()

    assert get("list") == [*map(str, range(COUNT))]
    assert get("zset", "--hex", "--stale")[:2] == ["6c6f77\t-inf", "30\t0"]
    assert get("stream")[0] == "1-0\tf\t0\tf\tagain"
    assert json.loads(*get("small:1", "--json"))["elements"] == ["1"]


@pytest.mark.long
def test_an_export_is_imported_unchanged(node, wire, tmp_path):
    expected, file = contents(wire), str(tmp_path / "keys.jsonl")
    done = node.launch("export", file, "--prefix", "__redis_db3__/", "--strip-prefix", "--ttls")
    assert f"{len(expected)} keys" in done.stdout
    with closing(Wire(node.ports(0)["native"])) as copy:
        copy.ask_all([("SELECT", 4), ("RPUSH", "list", "old"), ("SET", "set", "old")])
        node.launch("import", file, "--prefix", "__redis_db4__/")
        assert differing(expected, contents(copy)) == []
    assert node.launch("export", "-", "--prefix", "__redis_db3__/text").stdout.endswith('"value": "x"}\n')
    lines = node.launch("export", "-", "--prefix", "__redis_db3__/like-hash").stdout.splitlines()
    assert [(line["value"], line["redis_string"]) for line in map(json.loads, lines)] == [('{"f":"1"}', True)] * 2


@pytest.mark.long
def test_an_export_shows_one_revision(node, wire):
    """The first key fills the socket's buffers, so the node reads the second only after it has changed."""

    def views():
        return node.full_status(0)["storage"]["scans"]["views"]

    others = views()  # Unfinished scans of other tests keep their views until they time out.
    wire.ask_all([*[("RPUSH", "x:a", "v" * 2**20)] * 12, ("RPUSH", "x:b", *range(3_000))])
    with closing(TransferStore([("127.0.0.1", node.base_port)], timeout_s=PATIENCE_S, retry_timeout_s=0)) as store:
        _, rows = store.scan_with_parts("__redis_db3__/x:", ttls=False)
        wire.ask_all([("LPOP", "x:b", 2_000), ("DEL", "x:a", "x:b")])
        assert [len(json.loads(part)["elements"]) for _, part in rows] == [1] * 12 + [3_000]
    wait_until(lambda: views() <= others, "the view is released")


def test_parts_that_are_sent_again_are_written_once(node):
    found = [
        KeyPart(
            b"again", json.dumps({"vaultdb_type": "list", "part": n, "more": n < 2, "elements": ["x"]}).encode(), n < 2
        )
        for n in range(3)
    ]
    with RedisClient(RedisAddress("127.0.0.1", node.ports(0)["native"])) as client:
        for count, popped in (2, None), (3, [b"x"] * 3), (3, None):
            assert [reply for _, reply in write(client, found[:count], "run", "name", overwrite=True)] == [1] * count
            assert client.execute("LPOP", "again", 9) == popped
