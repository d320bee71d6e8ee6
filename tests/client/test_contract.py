"""The behaviour that both clients guarantee, on a real node and on an in-memory one."""

from __future__ import annotations

from fractions import Fraction
from typing import Any

import pytest

from bench.harness.cluster import LocalCluster
from tests.client.conftest import HISTORY_REVISIONS
from tests.processes import wait_until
from vaultdb import errors
from vaultdb.client import JSON, MSGPACK, TEXT, Bounded, Entry, Key

pytestmark = pytest.mark.system

ODD_KEYS = ["a/b", "a b?c#d%2F", ".", "../x", "ключ", "n/increment", "\n", "a" * 4096, "&=+;,", "é" * 2048]


def test_a_value_is_bytes(client: Any) -> None:
    revision = client.put("price", b"\x00\xff")
    assert client.get("price") == b"\x00\xff"
    assert client.entry("price") == Entry("price", b"\x00\xff", revision)
    assert client.get("none") is None
    assert client.entry("none") == Entry("none", None, 0)
    assert client.put("empty", b"") == revision + 1
    assert client.get("empty") == b""


@pytest.mark.parametrize("key", ODD_KEYS, ids=range(len(ODD_KEYS)))
def test_any_text_is_a_key(client: Any, key: str) -> None:
    client.put(key, b"1")
    assert client.get(key) == b"1"
    assert client.get_many([key]) == {key: b"1"}
    assert [entry.key for entry in client.scan()] == [key]
    assert client.increment(key) == 2
    assert client.txn(Key(key).value == b"2", then=[Key(key).get()]).results[0].value == b"2"
    assert client.delete(key)


def test_a_key_of_the_greatest_length_is_watched_and_read_in_the_past(client: Any) -> None:
    """Catches: the end of a single-key range was one byte longer than the key size limit."""
    key, neighbour = "a" * 4096, "a" * 4095 + "b"
    with client.watch(key=key) as changes:
        client.put(neighbour, b"0")
        revision = client.put(key, b"1")
        assert next(changes).changes == {key: b"1"}
    client.put(key, b"2")
    assert client.at(revision).get_many([key]) == {key: b"1"}


@pytest.mark.parametrize("read", ["linearizable", "session", "stale", Bounded(500)])
def test_reads_work_at_every_consistency_level(client: Any, read: Any) -> None:
    """With a single node, every read level sees the latest write."""
    client.put("a", b"1")
    assert client.get("a", read=read) == b"1"
    assert client.using(read=read).get("a") == b"1"
    assert client.get_many(["a", "b"], read=read) == {"a": b"1"}
    assert [entry.value for entry in client.scan("a", read=read)] == [b"1"]


@pytest.mark.parametrize(("codec", "value"), [(TEXT, "naïve"), (JSON, {"a": [1, None]}), (MSGPACK, {"a": [1.5, b"x"]})])
def test_a_codec_applies_to_all_client_operations(client: Any, codec: Any, value: Any) -> None:
    other = client.using(codec=codec)
    with client.watch("k") as changes:
        other.put("k", value)
        assert client.get("k") == codec.encode(value) == next(changes).changes["k"]
    with other.watch("k", from_revision=client.entry("k").revision) as changes:
        assert next(changes).changes == {"k": value}
    assert other.get("k") == value == next(other.scan("k")).value == other.snapshot("k").values["k"]
    done = other.txn(Key("k").value == value, then=[Key("k").get(), Key("l").put(value)])
    assert done
    assert done.results[0].value == value == other.get("l")


def test_compare_and_set(client: Any) -> None:
    first = client.put("a", b"1", if_revision=0)
    with pytest.raises(errors.PreconditionFailed) as refused:
        client.put("a", b"2", if_revision=0)
    assert refused.value.key_revision == first
    second = client.put("a", b"2", if_revision=first)
    with pytest.raises(errors.PreconditionFailed):
        client.delete("a", if_revision=first)
    assert client.delete("a", if_revision=second)
    assert not client.delete("a")


def test_an_increment_stays_within_its_bounds(client: Any) -> None:
    assert client.increment("n") == 1
    assert client.increment("n", 9, max=10) == 10
    with pytest.raises(errors.OutOfRange) as refused:
        client.increment("n", 1, max=10)
    assert refused.value.code == "out_of_range"
    assert refused.value.about["value"] == 10
    client.put("text", b"1.5")
    with pytest.raises(errors.NotANumber):
        client.increment("text")


def test_many_keys_are_set_at_one_revision(client: Any) -> None:
    """There are enough keys that reading or scanning them can take several requests."""
    values = {f"s/{number:04}": b"%d" % number for number in range(2_500)}
    revision = client.put_many(values)
    client.put("t", b"")
    assert client.get_many([*values, "none"]) == values
    entries = list(client.scan("s/"))
    assert {entry.key: entry.value for entry in entries} == values
    assert {entry.revision for entry in entries} == {revision}
    assert [entry.key for entry in client.scan("s/", limit=2, reverse=True)] == ["s/2499", "s/2498"]
    assert len(list(client.scan(start="s/0100", end="s/1600"))) == 1_500
    assert len(list(client.scan("s/", limit=2_200))) == 2_200
    assert len(list(client.scan("s/", limit=1_000_000))) == 2_500
    assert [entry.value for entry in client.scan("s/", limit=1, keys_only=True)] == [None]
    assert client.snapshot("s/").values == values
    assert client.put_many({}) == client.entry("t").revision
    assert client.delete_range("s/") == 2_500
    assert [entry.key for entry in client.scan()] == ["t"]


def test_a_scan_shows_one_state_whatever_is_written_meanwhile(client: Any) -> None:
    client.put_many({f"s/{number:04}": b"old" for number in range(1_500)})
    scan = client.scan("s/")
    entries = [next(scan)]
    client.put("s/1499", b"new")
    client.delete("s/1400")
    entries += scan
    assert len(entries) == 1_500
    assert {entry.value for entry in entries} == {b"old"}
    assert scan.revision == entries[0].revision


@pytest.mark.long
def test_large_values_are_split_across_responses(client: Any) -> None:
    values = {f"large/{number}": b"%d" % number * 1_000_000 for number in range(9)}
    for key, value in values.items():
        client.put(key, value)
    assert client.get_many(values) == values
    assert client.snapshot("large/").values == values


def test_a_transaction_is_made_of_expressions(client: Any) -> None:
    cash = client.put("cash", b"100")
    done = client.txn(
        Key("order/7").missing,
        Key("cash").revision == cash,
        Key("cash").exists,
        Key("cash").value != b"0",
        then=[Key("order/7").put(b"open"), Key("cash").increment(-60, min=0), Key("none").delete(), Key("cash").get()],
    )
    assert done.succeeded
    assert done.results == [done.revision, 40, False, Entry("cash", b"40", done.revision)]
    again = client.txn(Key("order/7").missing, then=[Key("order/7").put(b"")], otherwise=[Key("order/7").get()])
    assert not again
    assert again.results[0].value == b"open"
    with pytest.raises(errors.OutOfRange, match=r"then\[1\]"):
        client.txn(then=[Key("order/8").put(b"open"), Key("cash").increment(-60, min=0)])
    assert client.get("order/8") is None


def test_a_transaction_with_a_large_result_requires_once_false(client: Any) -> None:
    client.put("large", b"x" * 100_000)
    with pytest.raises(errors.AnswerTooLarge):
        client.txn(then=[Key("large").get()])
    assert len(client.txn(then=[Key("large").get()], once=False).results[0].value) == 100_000


def test_a_watch_starts_at_the_requested_revision(client: Any) -> None:
    with client.watch("w/") as changes:
        client.put("x", b"")
        client.put("w/1", b"1")
        revision = client.put_many({"w/2": b"2", "w/3": b"3"})
        client.delete("w/1")
        first, second, third = next(changes), next(changes), next(changes)
    assert first.changes == {"w/1": b"1"}
    assert (second.revision, second.changes) == (revision, {"w/2": b"2", "w/3": b"3"})
    assert (third.changes, third.deleted) == ({"w/1": None}, {"w/1"})
    with client.watch(key="w/2", from_revision=first.revision) as changes:
        assert next(changes).changes == {"w/2": b"2"}


def test_a_watch_reports_that_its_start_revision_is_gone(client: Any, node: LocalCluster) -> None:
    # While any watch is open, the node retains more changes than the configured history.
    wait_until(lambda: node.status(0)["api"]["watches"] == 0, "the watches of other tests have ended")
    first = client.put("w", b"")
    for _ in range(2 * HISTORY_REVISIONS):
        client.put("w", b"")
    with client.watch("w", from_revision=first) as changes, pytest.raises(errors.Compacted) as compacted:
        next(changes)
    assert compacted.value.about["oldest_revision"] > first


def test_a_watch_continues_after_an_unreadable_value(client: Any) -> None:
    with client.watch("w", from_revision=client.put("w", b"1")) as changes:
        readable = client.using(codec=JSON).watch("w", from_revision=next(changes).revision)
        client.put("w", b"{")
        client.put("w", b"3")
        with readable as values:
            assert next(values).changes == {"w": 1}
            with pytest.raises(errors.Unreadable):
                next(values)
            assert next(values).changes == {"w": 3}


def test_a_key_expires_after_its_ttl(client: Any) -> None:
    with client.watch("quote") as changes:
        client.put("quote", b"1", ttl_s=0.05)
        assert [next(changes).changes, next(changes).changes] == [{"quote": b"1"}, {"quote": None}]


@pytest.mark.parametrize(
    ("method", "arguments", "options", "message"),
    [
        ("get", [b"k"], {}, "a key must be a str, not bytes"),
        ("get", [""], {}, "must not be empty"),
        ("get", ["\udc80"], {}, "not valid UTF-8"),
        ("get", ["k" * 4097], {}, "longer than 4096 bytes"),
        ("get", ["k"], {"read": "strong"}, "unknown read level 'strong'"),
        ("put", ["k", "text"], {}, "codec=TEXT"),
        ("put", ["k", b"x" * (1 << 21)], {}, "the limit is 1048576"),
        ("put", ["k", b""], {"ttl_s": 0}, "positive number of seconds"),
        ("put", ["k", b""], {"ttl_s": float("inf")}, "positive number of seconds"),
        ("put", ["k", b""], {"lease": 7}, "lease must be the result"),
        ("put", ["k", b""], {"if_revision": -1}, "0 if the key must not exist"),
        ("put_many", [["k"]], {}, "takes a dictionary"),
        ("increment", ["k", 1.5], {}, "int or Decimal values; got by=1.5"),
        ("increment", ["k"], {"min": [0]}, "int or Decimal"),
        ("get_many", ["keys"], {}, "not a single str"),
        ("delete_range", [], {}, "everything=True"),
        ("scan", ["p"], {"start": "a"}, "does not begin with the prefix"),
        ("scan", [], {"start": "b", "end": "a"}, "the range is empty"),
        ("scan", [], {"limit": 0}, "limit must be a positive"),
        ("txn", [True], {}, "expected a comparison"),
        ("txn", [], {"then": [b""]}, "expected an operation"),
        ("using", [], {"timeout_s": 0}, "positive number of seconds"),
        ("using", [], {"timeout_s": float("inf")}, "positive number of seconds"),
        ("using", [], {"codec": "json"}, "codec must be BYTES"),
    ],
)
def test_bad_arguments_are_named(
    client: Any, method: str, arguments: list[Any], options: dict[str, Any], message: str
) -> None:
    with pytest.raises(errors.Rejected, match=message):
        getattr(client, method)(*arguments, **options)


def test_the_error_of_a_refused_write_does_not_mention_a_batch(client: Any) -> None:
    """The client may send a single write as a batch, but the error must not reveal that."""
    with pytest.raises(errors.BadRequest, match=r"^ttl_ms") as refused:
        client.put("k", b"1", ttl_s=10**12)
    assert "operation" not in refused.value.about


def test_numpy_numbers_are_accepted(client: Any) -> None:
    """NumPy integers are not `int`s but have `__index__`, and NumPy floats are registered as `numbers.Real`. `Integer`
    and `Fraction` imitate them here.
    """
    revision = client.put("k", b"1", ttl_s=Fraction(3600))
    assert client.put("k", b"2", if_revision=Integer(revision)) == revision + 1
    assert [entry.value for entry in client.scan("k", limit=Integer(1))] == [b"2"]
    assert client.txn(Key("k").revision == Integer(revision + 1), then=Key("k").increment(2)).results == [4]
    with client.watch("k", from_revision=Integer(revision)) as changes:
        assert next(changes).revision == revision
    with client.lease(Fraction(7201, 2)) as lease:
        assert lease.is_held


class Integer:
    def __init__(self, value: int) -> None:
        self._value = value

    def __index__(self) -> int:
        return self._value


def test_comparisons_cannot_be_combined_with_python_operators() -> None:
    with pytest.raises(errors.BadRequest, match="as a separate argument"):
        _ = Key("a").missing and Key("b").missing


def test_a_value_of_another_codec_raises_an_error_with_its_key(client: Any) -> None:
    client.put("k", b"{")
    other = client.using(codec=JSON)
    with pytest.raises(errors.Unreadable, match="JSON codec cannot decode the value of 'k'"):
        other.get("k")
    with pytest.raises(errors.Unreadable):
        other.txn(then=[Key("k").get(), Key("done").put(1)])
    assert other.get("done") == 1
