"""Tests the searches of GET /keys by pattern and by type, on an in-memory node."""

from __future__ import annotations

from typing import Any

import pytest

from vaultdb import Client
from vaultdb.client._core.requests import HistoryRequest
from vaultdb.errors import BadRequest
from vaultdb.testing import MemoryNode


def get(client: Client[str], **query: Any) -> Any:
    return client._run(client._calls.read(HistoryRequest("/keys", query))).result


def pages(client: Client[str], **query: Any) -> list[Any]:
    found = [get(client, **query, limit=10)]
    while found[-1]["more"]:
        found.append(get(client, cursor=found[-1]["cursor"], limit=10))
    return found


def rows(client: Client[str], **query: Any) -> list[Any]:
    return [(row["key"], row.get("value")) for page in pages(client, **query) for row in page["keys"]]


@pytest.fixture(autouse=True)
def _users(client: Client[str]) -> None:
    client.put_many({f"user:{number:02}": '{"a":"b"}' if number % 20 else '{"a":1}' for number in range(35)})
    client.put_many({"a": "", "z": ""})


def test_a_page_examines_a_limited_number_of_the_keys_that_can_match(client: Client[str]) -> None:
    found = [(page["scanned"], page["last_key"], len(page["keys"])) for page in pages(client, match="user:[03]1")]
    assert found == [(10, "user:09", 1), (10, "user:19", 0), (10, "user:29", 0), (5, "user:34", 1)]


def test_a_cursor_keeps_the_filter_and_the_other_options(client: Client[str]) -> None:
    assert rows(client, prefix="u", type="string") == [("user:00", '{"a":1}'), ("user:20", '{"a":1}')]
    found = rows(client, match="*0", type="hash", keys_only="true", reverse="true")
    assert found == [("user:30", None), ("user:10", None)]
    revision = client.put("user:99", "")
    assert [key for key, _ in rows(client, match="*9", start="user:1", at_revision=revision - 1)] == [
        "user:19",
        "user:29",
    ]


def test_only_the_part_of_a_pattern_with_wildcards_must_be_short(client: Client[str]) -> None:
    client.put(key := "*" + "k" * 1_000, "")
    assert rows(client, match=f"\\{key}*") == [(key, "")]


def test_a_backlog_without_queues_is_empty(client: Client[str]) -> None:
    assert get(client, backlog="true") == {"lists": [], "groups": [], "complete": True}


@pytest.mark.parametrize(
    ("query", "message"),
    [
        ({"match": "b*", "prefix": "a"}, "must match the whole key"),
        ({"match": ""}, "empty"),
        ({"match": "*" + "a" * 256}, "from its first wildcard"),
        ({"type": "queue"}, "must be 'string'"),
        ({"type": "list", "count": "true"}, "cannot be combined"),
        ({"match": "*", "cursor": "a"}, "cannot be combined"),
        ({"backlog": "true", "limit": 1}, "cannot be combined"),
        ({"cursor": "a.b"}, "the cursor is not valid"),
    ],
)
def test_bad_searches_are_refused(client: Client[str], query: dict[str, Any], message: str) -> None:
    with pytest.raises(BadRequest, match=message):
        get(client, **query)


def test_a_stream_cannot_be_filtered(node: MemoryNode) -> None:
    reply = node.create_app().test_client().get("/keys?match=a*", headers={"Accept": "application/x-ndjson"})
    assert (reply.status_code, "only with pages" in reply.text) == (400, True)


def test_the_examined_keys_count_towards_a_tokens_limit(node: MemoryNode) -> None:
    headers, http = {"Authorization": f"Bearer {node.token('desk')}"}, node.create_app().test_client()
    node.limit("desk", reads=20)
    queries = ("backlog=true", "backlog=true", "match=*none", "match=*none")
    assert [http.get(f"/keys?{query}", headers=headers).status_code for query in queries] == [200, 200, 200, 429]
