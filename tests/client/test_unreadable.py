"""A value that the codec cannot read affects only its own key, in every call that returns several values."""

from __future__ import annotations

import pickle
from typing import Any

import pytest

from tests.processes import wait_until
from vaultdb import Client, errors
from vaultdb.client import BYTES, JSON, Codec, Event, Key
from vaultdb.client._core.requests import KeyRange
from vaultdb.client.mirrors import MirrorState
from vaultdb.testing import MemoryNode

FAILURES = [ValueError("no"), KeyError(3), StopIteration(), errors.Compacted("no"), errors.Unavailable("no")]


def failing(failure: BaseException) -> Codec[int]:
    def decode(value: bytes) -> int:
        if not value.isdigit():
            raise failure
        return int(value)

    return Codec("numbers", lambda number: b"%d" % number, decode)


def masked(value: object) -> object:
    return "unreadable" if isinstance(value, errors.Unreadable) else value


@pytest.mark.parametrize("failure", FAILURES, ids=lambda failure: type(failure).__name__)
def test_a_watch_reports_each_bad_key_and_then_the_rest_of_the_revision(any_client: Any, failure: Exception) -> None:
    any_client.put("gone", b"0")
    with any_client.using(codec=failing(failure)).watch("") as changes:
        puts = [Key("a").put(b"x"), Key("b").put(b"1"), Key("c").put(b"y"), Key("gone").delete()]
        revision = any_client.txn(then=puts).revision
        any_client.put("a", b"2")
        for key in "ac":
            with pytest.raises(errors.Unreadable, match=type(failure).__name__) as raised:
                next(changes)
            assert (raised.value.about["key"], raised.value.revision) == (key, revision)
            assert raised.value.__cause__ is failure
        event = pickle.loads(pickle.dumps(next(changes)))
        assert (event.revision, event.changes, event.deleted) == (revision, {"b": 1, "gone": None}, {"gone"})
        assert set(event.unreadable) == {"a", "c"}
        assert next(changes).changes == {"a": 2}


def test_a_watch_loses_no_event_when_the_codec_is_interrupted() -> None:
    interruptions = [KeyboardInterrupt()]

    def decode(value: bytes) -> bytes:
        if interruptions:
            raise interruptions.pop()
        return value

    codec = Codec("slow", bytes, decode)
    with MemoryNode() as node, Client(node.address, codec=codec) as client, client.watch("") as changes:
        client.using(codec=BYTES).put("a", b"1")
        client.using(codec=BYTES).put("a", b"2")
        with pytest.raises(KeyboardInterrupt):
            next(changes)
        assert next(changes).changes == {"a": b"1"}


@pytest.mark.parametrize("failure", FAILURES, ids=lambda failure: type(failure).__name__)
def test_a_mirror_fails_only_for_the_bad_key_until_it_is_replaced(
    any_client: Any, failure: Exception, caplog: pytest.LogCaptureFixture
) -> None:
    events: list[Event[int]] = []

    def arrived(count: int) -> None:
        wait_until(lambda: any_client.get("none") or len(events) == count, "the mirror has the change")

    any_client.put_many({"a": b"x", "b": b"1", "c": b"2"})
    with any_client.using(codec=failing(failure)).mirror("", on_change=events.append) as mirror:
        assert (mirror["b"], "a" in mirror, sorted(mirror)) == (1, True, ["a", "b", "c"])
        with pytest.raises(errors.Unreadable, match="the value of 'a'"):
            mirror.get("a")
        assert "the value of 'a'" in caplog.text

        any_client.put_many({"a": b"3", "b": b"y", "c": b"4"})
        arrived(1)
        assert (events[0].changes, set(events[0].unreadable)) == ({"a": 3, "c": 4}, {"b"})
        assert (mirror["a"], mirror["c"]) == (3, 4)
        with pytest.raises(errors.Unreadable, match="the value of 'b'"):  # The old value must not be returned.
            mirror["b"]
        with pytest.raises(errors.Unreadable) as raised:
            mirror.snapshot()
        assert [*map(masked, raised.value.result.values.values())] == [3, "unreadable", 4]
        assert "the value of 'b'" in caplog.text

        any_client.delete("b")
        arrived(2)
        assert dict(mirror) == mirror.snapshot().values == {"a": 3, "c": 4}


def test_a_mirror_reloads_values_that_are_unreadable_or_cannot_be_compared() -> None:
    class Array(int):
        def __ne__(self, other: object) -> bool:
            raise ValueError("the truth value of an array is ambiguous")

    with MemoryNode() as node, Client(node.address) as client:
        client.put_many({"a": b"1", "b": b"x", "c": b"2"})
        copy = MirrorState(client.using(codec=Codec("arrays", bytes, Array))._calls, KeyRange(""), None)
        client._run(copy.load())
        client.put_many({"a": b"3", "b": b"4", "c": b"y"})
        event = client._run(copy.load())
        assert event is not None
        assert (event.changes, set(event.unreadable)) == ({"a": 3, "b": 4}, {"c"})


def test_a_scan_continues_after_a_bad_key(any_client: Any) -> None:
    any_client.put_many({"a": b"1", "b": b"{", "c": b"3"})
    scan = any_client.using(codec=JSON).scan("")
    assert next(scan).value == 1
    with pytest.raises(errors.Unreadable, match="the value of 'b'"):
        next(scan)
    assert [entry.value for entry in scan] == [3]


def test_the_error_of_a_call_with_many_values_has_its_result(any_client: Any) -> None:
    def result(call: Any, *arguments: Any, **options: Any) -> Any:
        with pytest.raises(errors.Unreadable, match="the value of 'b'") as raised:
            call(*arguments, **options)
        return pickle.loads(pickle.dumps(raised.value)).result

    any_client.put("b", b"2")
    any_client.put_many({"a": b"1", "b": b"{", "c": b"3"})
    client, expected = any_client.using(codec=JSON), [1, "unreadable", 3]
    assert [*map(masked, result(client.get_many, ["a", "b", "c"]).values())] == expected
    assert [*map(masked, result(client.snapshot, "").values.values())] == expected
    outcome = result(client.txn, then=[Key(key).get() for key in "abc"])
    assert (outcome.succeeded, [masked(entry.value) for entry in outcome.results]) == (True, expected)
    assert [*map(masked, result(client.at(outcome.revision).get_many, ["a", "b", "c"]).values())] == expected
    assert [masked(version.value) for version in result(client.history, "b")] == ["unreadable", 2]
    assert [masked(one.after.value) for one in result(client.diff, "", from_revision=1)] == expected
