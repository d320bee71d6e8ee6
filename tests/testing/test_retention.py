"""Rules of retention and purges, as programs see them."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from vaultdb import Client
from vaultdb.client import RetentionRule
from vaultdb.client.blocking_connections import Connection
from vaultdb.errors import BadRequest, Compacted, NotFound, Unknown
from vaultdb.testing import MemoryNode

HISTORY = 50


@pytest.fixture
def node() -> Iterator[MemoryNode]:
    with MemoryNode(history_revisions=HISTORY) as made:
        yield made


@pytest.fixture
def client(node: MemoryNode) -> Iterator[Client[bytes]]:
    with Client(node.address) as made:
        yield made


def be_loud(client: Client[bytes]) -> None:
    for number in range(2 * HISTORY):
        client.put("prices/A", b"%d" % number)


def test_rules_are_set_listed_and_removed(client: Client[bytes]) -> None:
    client.set_retention("risk/")
    client.set_retention("prices/", age_s=3_600, count=50)
    client.set_retention("")
    assert client.retention() == [RetentionRule(""), RetentionRule("prices/", 3_600, 50), RetentionRule("risk/")]
    client.set_retention("prices/", count=3)
    client.remove_retention("")
    assert client.retention() == [RetentionRule("prices/", None, 3), RetentionRule("risk/")]
    with pytest.raises(NotFound, match='no rule for the prefix "x"'):
        client.remove_retention("x")
    with pytest.raises(BadRequest, match="age_ms must be a number from 60000"):
        client.set_retention("x", age_s=1)
    with pytest.raises(BadRequest, match="count"):
        client.set_retention("x", count=0)


def test_a_removal_whose_answer_was_lost_succeeds(client: Client[bytes], monkeypatch: pytest.MonkeyPatch) -> None:
    """Planted bug: the second try raises NotFound."""
    client.set_retention("risk/")
    ask, lost = Connection.ask, list[object]()

    def lose_the_first_answer(connection: Connection, data: bytes, timeout_s: float) -> object:
        reply = ask(connection, data, timeout_s)
        if data.startswith(b"DELETE") and not lost:
            lost.append(reply)
            raise Unknown("the connection broke")
        return reply

    monkeypatch.setattr(Connection, "ask", lose_the_first_answer)
    client.remove_retention("risk/")
    assert lost
    assert client.retention() == []


def test_a_quiet_key_keeps_its_past_beside_a_loud_one(client: Client[bytes]) -> None:
    first = client.put("risk/A", b"500")
    client.set_retention("risk/")
    be_loud(client)
    second = client.put("risk/A", b"900")
    be_loud(client)
    since = client.put("risk/B", b"1")
    be_loud(client)
    assert [(one.revision, one.value) for one in client.history("risk/A")] == [(second, b"900"), (first, b"500")]
    assert client.at(second - 1).get("risk/A") == b"500"
    assert client.at(second).get("risk/A") == b"900"
    assert client.at(since - 1).get("risk/B") is None
    with pytest.raises(Compacted):
        client.at(second).get("prices/A")


@pytest.mark.parametrize("is_kept", [True, False])
def test_a_secret_is_erased_from_the_past(client: Client[bytes], is_kept: bool) -> None:
    """Planted bug: the api goes on to tell what it has read before."""
    if is_kept:
        client.set_retention("config/")
        be_loud(client)
    before = client.put("config/a", b"old")
    secret = client.put("config/a", b"hunter2")
    with client.watch("config/") as live:
        client.put("config/a", b"right")
        assert next(live).changes == {"config/a": b"right"}
        client.purge("config/a")
        after = client.put("config/b", b"1")
        assert next(live).changes == {"config/b": b"1"}
        with client.watch("config/", from_revision=before) as changes:
            assert [next(changes).changes for _ in range(2)] == [{"config/a": b"right"}, {"config/b": b"1"}]
    assert client.get("config/a") == b"right"
    assert [one.value for one in client.history("config/a")] == [b"right"]
    assert client.at(after).get("config/a") == b"right"
    for revision in (before, secret):
        with pytest.raises(Compacted) as caught:
            client.at(revision).get("config/a")
        assert caught.value.about["oldest_revision"] == secret + 1
    (found,) = client.diff("config/a", from_revision=secret)
    assert found.before is None
    with pytest.raises(Compacted):
        client.diff("config/a", from_revision=before, to_revision=secret)


def test_a_deleted_secret_is_erased_too(client: Client[bytes]) -> None:
    secret = client.put("a", b"hunter2")
    client.delete("a")
    client.purge("a")
    assert [(one.value, one.deleted) for one in client.history("a")] == [(None, True)]
    with pytest.raises(Compacted):
        client.at(secret).get("a")
