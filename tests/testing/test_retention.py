"""Tests retention rules and purges through the Python client."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, datetime, timedelta

import pytest

from vaultdb import Client, limits
from vaultdb.client import RetentionRule
from vaultdb.client._transport.blocking_connections import BlockingConnection
from vaultdb.errors import BadRequest, Compacted, NotFound, Unknown
from vaultdb.testing import MemoryNode

HISTORY = 50


@pytest.fixture
def node() -> Iterator[MemoryNode]:
    with MemoryNode(history_revisions=HISTORY) as node:
        yield node


@pytest.fixture
def client(node: MemoryNode) -> Iterator[Client[bytes]]:
    with Client(node.address) as client:
        yield client


def flood_history(client: Client[bytes]) -> None:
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
    with pytest.raises(NotFound, match='no retention rule for the prefix "x"'):
        client.remove_retention("x")
    with pytest.raises(BadRequest, match='"age_ms" must be a number from 60000'):
        client.set_retention("x", age_s=1)
    with pytest.raises(BadRequest, match="count"):
        client.set_retention("x", count=0)


def test_a_removal_whose_answer_was_lost_succeeds(client: Client[bytes], monkeypatch: pytest.MonkeyPatch) -> None:
    """Planted bug: the retry raises NotFound."""
    client.set_retention("risk/")
    original, lost = BlockingConnection.request, list[object]()

    def lose_the_first_answer(connection: BlockingConnection, data: bytes, timeout_s: float) -> object:
        reply = original(connection, data, timeout_s)
        if data.startswith(b"DELETE") and not lost:
            lost.append(reply)
            raise Unknown("the connection broke")
        return reply

    monkeypatch.setattr(BlockingConnection, "request", lose_the_first_answer)
    client.remove_retention("risk/")
    assert lost
    assert client.retention() == []


def test_a_rarely_written_key_keeps_its_history_next_to_a_hot_key(client: Client[bytes]) -> None:
    first = client.put("risk/A", b"500")
    client.set_retention("risk/")
    flood_history(client)
    second = client.put("risk/A", b"900")
    flood_history(client)
    since = client.put("risk/B", b"1")
    flood_history(client)
    assert [(one.revision, one.value) for one in client.history("risk/A")] == [(second, b"900"), (first, b"500")]
    assert client.at(second - 1).get("risk/A") == b"500"
    assert client.at(second).get("risk/A") == b"900"
    assert client.at(since - 1).get("risk/B") is None
    with pytest.raises(Compacted):
        client.at(second).get("prices/A")


@pytest.mark.parametrize("is_kept", [True, False])
def test_a_secret_is_erased_from_the_past(client: Client[bytes], is_kept: bool) -> None:
    """Planted bug: the api keeps serving the changes that it read before the purge."""
    if is_kept:
        client.set_retention("config/")
        flood_history(client)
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


def time_of_last_change(client: Client[bytes], key: str) -> datetime:
    time = client.history(key, limit=1)[0].time
    assert time is not None
    return time


@pytest.mark.parametrize("is_trimmed", [True, False])
def test_a_purge_is_recorded_and_other_times_stay_readable(
    node: MemoryNode, client: Client[bytes], is_trimmed: bool
) -> None:
    client.set_retention("config/")
    states = []
    for value in (b"other", b"secret", b"secret", None, b"secret", b"right"):
        key = "config/other" if value == b"other" else "config/a"
        node.advance(0.1)
        client.delete(key) if value is None else client.put(key, value)
        states.append((client.history(key)[0].revision, time_of_last_change(client, key), value))
    if is_trimmed:
        flood_history(client)
    node.advance(60)
    for key in ("config/a", "config/other", "config/never"):
        client.purge(key)
    for revision, time, value in states:
        moments: tuple[int | datetime, ...] = (revision, time, time + timedelta(milliseconds=99))
        for moment in moments:
            if value == b"secret":
                with pytest.raises(Compacted, match="was purged at 20"):
                    client.at(moment).get("config/a")
                with pytest.raises(Compacted):
                    list(client.at(moment).scan("config/"))
            else:
                expected = [b"right", b"other"] if value == b"right" else [b"other"]
                assert [entry.value for entry in client.at(moment).scan("config/")] == expected
    with pytest.raises(Compacted):
        client.diff("config/", from_revision=states[1][0], to_revision=states[2][0])
    client.purge("config/a")
    flood_history(client)
    history = client.history("config/a")
    assert [change.value for change in history] == [b"right"]
    assert [purge.time for purge in history.purges] == [states[-1][1] + timedelta(seconds=60)] * 2
    assert "purged" in repr(history)
    assert client.history("prices/A").purges == ()


@pytest.mark.long
def test_reads_by_time_are_exact_beyond_the_shared_history(node: MemoryNode, client: Client[bytes]) -> None:
    """Beyond the event history, only one revision per second has a stored time. Planted bugs: the last revision of that
    second is used; the revision found for the first key of `get_many` is reused for the other keys.
    """
    client.set_retention("risk/")
    keys = ["risk/A", "risk/B", "risk/C"]
    state: dict[str, bytes] = {}
    states = []
    for number in range(15):
        node.advance(0.15)
        key = keys[number % 3]
        state = {**state, key: b"%d" % number}
        client.put(key, state[key])
        other = client.put("prices/A", b"")
        states.append((time_of_last_change(client, key), state, other))
    node.advance(0.15)
    flood_history(client)
    for time, state, other in states:
        assert client.diff("risk/", from_revision=other, to_revision=time) == []
        for moment in (time, time + timedelta(microseconds=149_999)):
            then = client.at(moment)
            assert [then.get(key) for key in keys] == [state.get(key) for key in keys]
            assert then.get_many(keys) == state
            assert {entry.key: entry.value for entry in then.scan("risk/")} == state
        changed = {
            one.key: one.after.value for one in client.diff("risk/", from_revision=states[0][0], to_revision=time)
        }
        assert changed == dict(state.items() - states[0][1].items())


def test_a_future_time_is_refused_but_a_clock_may_be_some_seconds_ahead(
    node: MemoryNode, client: Client[bytes]
) -> None:
    client.put("a", b"1")
    assert client.at(datetime.now(UTC) + timedelta(seconds=10)).get("a") == b"1"
    tomorrow = datetime.now(UTC) + timedelta(days=1)
    with pytest.raises(BadRequest, match="in the future"):
        client.at(tomorrow).get("a")
    with pytest.raises(BadRequest, match="in the future"):
        client.diff("a", from_revision=0, to_revision=tomorrow)
    node.advance(2 * 86_400)
    assert client.at(tomorrow).get("a") == b"1"


@pytest.mark.parametrize("is_kept", [True, False])
def test_messages_are_not_keys(client: Client[bytes], is_kept: bool) -> None:
    """PUBLISH sets and deletes a key with a reserved prefix."""
    message = limits.MESSAGE_PREFIX.decode() + "news"
    if is_kept:
        client.set_retention("")
    before = client.put("a", b"1")
    flood_history(client)
    client.delete("prices/A")
    start = client.put("a", b"1")
    published = client.put(message, b"hello")
    client.delete(message)
    client.put_many({message: b"again", "prices/A": b"1"})
    client.delete(message)
    with client.watch("", from_revision=published) as watch:
        assert next(watch).changes == {"prices/A": b"1"}
    assert client.history(message) == []
    assert client.diff(from_revision=start, to_revision=published) == []
    if is_kept:
        flood_history(client)
    for revision in (before, start, published) if is_kept else (start, published):
        assert [entry.key for entry in client.at(revision).scan("")] == ["a"]


def test_a_value_from_before_a_recent_rule_is_in_the_history(client: Client[bytes]) -> None:
    first = client.put("risk/A", b"old")
    flood_history(client)
    client.set_retention("risk/")
    second = client.put("risk/A", b"new")
    assert client.at(second - 1).entry("risk/A") == ("risk/A", b"old", first)
    assert [change.value for change in client.history("risk/A")] == [b"new", b"old"]
    # No rule covers this whole range.
    assert [entry.value for entry in client.at(second - 1).scan("r")] == [b"old"]


@pytest.mark.parametrize("age_s", [None, 3_600])
def test_removing_an_inner_rule_leaves_the_past_of_other_keys(
    node: MemoryNode, client: Client[bytes], age_s: int | None
) -> None:
    client.set_retention("", age_s=age_s)
    client.set_retention("p/", age_s=60)
    first = client.put_many({"risk": b"1", "p/a": b"1"})
    for value in (b"2", b"3", b"4"):
        node.advance(100)
        last = client.put_many({"risk": value, "p/a": value})
    client.set_retention("x")  # A change of the rules starts a removal pass.
    client.remove_retention("p/")
    flood_history(client)
    assert client.at(first).get("risk") == b"1"
    assert client.at(last).get("p/a") == b"4"
    with pytest.raises(Compacted):
        client.at(first).get("p/a")
    if age_s is not None:
        client.put("p/a", b"5")
        node.advance(100)
        flood_history(client)
        node.advance(2 * age_s)
        client.remove_retention("x")
        with pytest.raises(Compacted):
            client.at(last).get("p/a")


def test_a_range_that_starts_under_an_inner_rule_is_limited_by_it(client: Client[bytes], node: MemoryNode) -> None:
    client.set_retention("")
    client.set_retention("orders/", age_s=60)
    revision = client.put("orders/7", b"open")
    client.delete("orders/7")
    for _ in range(3):
        node.advance(60)
        flood_history(client)
    with pytest.raises(Compacted):
        list(client.at(revision).scan(start="orders/5"))
    with pytest.raises(Compacted):
        client.diff(start="orders/5", from_revision=revision)
    assert list(client.at(revision).scan(start="p")) == []
