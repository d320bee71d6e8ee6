"""A codec can read everything that it writes, or refuses the put; errors say which codec takes the value."""

from __future__ import annotations

import pickle
import sys
from typing import Any

import pytest

from vaultdb import Client
from vaultdb.client import BYTES, JSON, MSGPACK, TEXT, Codec, Key
from vaultdb.client._core.calls import ClientCalls
from vaultdb.errors import BadRequest, ConfigInvalid, PreconditionFailed, Unreadable

OWN: Codec[Any] = Codec("OWN", lambda value: value.to_bytes(), bytes)


def calls(codec: Codec[Any]) -> ClientCalls[Any]:
    return Client("127.0.0.1", codec=codec)._calls


@pytest.mark.parametrize("value", [{1700000000000: 187.5}, {1.5: None}, {None: True}, {b"a": b"b"}, [[{}]], 2**64 - 1])
def test_msgpack_reads_what_it_writes(value: Any) -> None:
    """Catches: a dictionary with numbers as keys was written, and could never be read."""
    both = calls(MSGPACK)
    assert both.decode("k", both.encode(value)) == value


def test_json_takes_keys_of_several_types() -> None:
    assert calls(JSON).encode({"a": {1: 2, "b": None}}) == b'{"a":{"1":2,"b":null}}'


@pytest.mark.parametrize(
    ("codec", "value"),
    [
        *((MSGPACK, value) for value in ({(1, 2): 3}, 2**64, {1, 2}, "\ud800", object())),
        *((JSON, value) for value in (float("nan"), {(1, 2): 3}, {1, 2}, "\ud800", b"", [{1: 2, "1": 3}])),
        *((TEXT, value) for value in ("\ud800", b"", None)),
        *((BYTES, value) for value in ("a", None, 1, [1])),
        (OWN, 1.5),
        (Codec[Any]("PRICE", lambda value: str(value).encode(), float), "n/a"),
        (OWN._replace(encode=lambda value: str(value)), 1.5),  # type: ignore[arg-type,return-value]
    ],
)
def test_a_value_that_could_not_be_read_is_refused(codec: Codec[Any], value: Any) -> None:
    """Catches: OverflowError, AttributeError, and a key that msgpack writes and does not read."""
    with pytest.raises(BadRequest):
        calls(codec).encode(value)


def test_a_price_that_is_a_number_is_sent_to_a_codec_that_takes_it() -> None:
    for codec in (BYTES, TEXT):
        with pytest.raises(BadRequest, match=r"str\(value\).*codec=|codec=JSON.*str\(value\)"):
            calls(codec).encode(100.5)
    with pytest.raises(BadRequest, match="codec=TEXT"):
        calls(BYTES).encode("100.5")


def test_msgpack_that_is_not_installed_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    """When the client is made. Catches: values that are "nothing that MSGPACK can read"."""
    monkeypatch.setitem(sys.modules, "msgpack", None)
    with pytest.raises(BadRequest, match="-m pip install msgpack"):
        Client("127.0.0.1", codec=MSGPACK)


def test_an_unreadable_value_names_its_key() -> None:
    with pytest.raises(Unreadable) as unreadable:
        calls(JSON).decode("price", b"{")
    assert unreadable.value.about == {"key": "price"}


def test_codecs_and_errors_travel_between_processes() -> None:
    """Catches: an error with arguments of its own, which no process could load."""
    for codec in (BYTES, TEXT, JSON, MSGPACK):
        assert pickle.loads(pickle.dumps(codec)) is codec
    own = Codec("TEXT", str.encode, bytes.decode)
    assert pickle.loads(pickle.dumps(own)) == own
    refused = pickle.loads(pickle.dumps(PreconditionFailed("the key has changed", 7).naming(key="a")))
    assert (str(refused), refused.key_revision, refused.about) == ("the key has changed", 7, {"key": "a"})
    assert pickle.loads(pickle.dumps(ConfigInvalid("a.toml", ["is empty"]))).faults == ["is empty"]


def test_what_a_transaction_cannot_do_is_told_as_it_was_given() -> None:
    client = Client("127.0.0.1")
    with pytest.raises(BadRequest, match=r"not in a list"):
        client.txn([Key("a").missing], then=Key("a").delete())  # type: ignore[arg-type]
    for wrong in (None, 7, "a"):
        with pytest.raises(BadRequest, match=r"Key\('a'\)\.put\(value\)"):
            client.txn(then=wrong)  # type: ignore[arg-type]
