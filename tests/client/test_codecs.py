"""A codec refuses to write any value that it could not read back. Error messages suggest a codec that accepts it."""

from __future__ import annotations

import dataclasses
import pickle
import re
import sys
from datetime import date
from decimal import Decimal
from typing import Any

import numpy as np
import pydantic
import pytest

from vaultdb import Client
from vaultdb.client import BYTES, DECIMAL, DECIMAL_JSON, JSON, MSGPACK, TEXT, Codec, Entry, Key
from vaultdb.client._core.calls import ClientCalls
from vaultdb.errors import BadRequest, ConfigInvalid, PreconditionFailed, Unreadable

OWN: Codec[Any] = Codec("OWN", lambda value: value.to_bytes(), bytes)


def calls(codec: Codec[Any]) -> ClientCalls[Any]:
    return Client("127.0.0.1", codec=codec)._calls


@pytest.mark.parametrize("value", [{1700000000000: 187.5}, {1.5: None}, {None: True}, {b"a": b"b"}, [[{}]], 2**64 - 1])
def test_msgpack_reads_what_it_writes(value: Any) -> None:
    """Catches: a dictionary with numeric keys could be written, but never read."""
    both = calls(MSGPACK)
    assert both.decode("k", both.encode(value)) == value


@pytest.mark.parametrize("text", ["187.440", "-0.00000010", "0.00000000", "1E+3", "1E-500", "0." + "123456789" * 9])
def test_decimals_keep_their_digits(text: str) -> None:
    number = Decimal(text)
    assert calls(DECIMAL).encode(number) == text.encode()
    assert calls(DECIMAL).decode("k", text.encode()).as_tuple() == number.as_tuple()
    stored = calls(DECIMAL_JSON).encode({"bid": number, "é": [1, "1.5", Decimal(-1), 0.1]})
    assert stored == f'{{"bid":{text},"é":[1,"1.5",-1,0.1]}}'.encode()
    document = calls(DECIMAL_JSON).decode("k", stored)
    assert (document["bid"].as_tuple(), document["é"]) == (number.as_tuple(), [1, "1.5", -1, Decimal("0.1")])


@pytest.mark.parametrize("stored", [b"", b"NaN", b" 1", b"1_000", b"\xff"])
def test_decimal_reads_only_what_nodes_accept_as_a_number(stored: bytes) -> None:
    with pytest.raises(Unreadable, match="not a decimal number"):
        calls(DECIMAL).decode("k", stored)


def test_json_names_the_codec_for_decimals() -> None:
    with pytest.raises(BadRequest, match="codec=DECIMAL_JSON"):
        calls(JSON).encode({"bid": Decimal("1.5")})


def test_each_key_of_a_transaction_can_have_its_own_codec(client: Any) -> None:
    order, price, raw = Key("order", codec=MSGPACK), Key("price", codec=DECIMAL), Key("raw")
    assert client.txn(price.value != 1, then=[order.put({"size": 5}), price.put(Decimal("1.50")), raw.put(b"x")])
    done = client.txn(
        order.value == {"size": 5},
        price.value == Decimal("1.5"),
        price.value < 10,
        then=[order.get(), price.get(), raw.get()],
    )
    assert done.results == [
        Entry("order", {"size": 5}, done.revision),
        Entry("price", Decimal("1.50"), done.revision),
        Entry("raw", b"x", done.revision),
    ]
    assert type(done.results[0].key) is str
    assert not client.txn(price.value != Decimal("1.500"), then=price.delete())
    assert client.using(codec=MSGPACK).txn(then=Key("count", codec=DECIMAL).increment(5)).results == [5]
    with pytest.raises(BadRequest, match="MSGPACK codec would misread"):
        client.txn(then=order.increment())
    with pytest.raises(Unreadable, match="DECIMAL codec cannot decode the value of 'raw'") as unreadable:
        client.txn(then=[price.get(), Key("raw", codec=DECIMAL).get()])
    assert unreadable.value.result.results[0].value == Decimal("1.5")


def test_a_key_checks_and_keeps_its_codec() -> None:
    with pytest.raises(BadRequest, match="codec must be BYTES"):
        Key("a", codec="JSON")  # type: ignore[arg-type]
    assert pickle.loads(pickle.dumps(Key("a", codec=DECIMAL).get())).key.codec is DECIMAL


def test_json_accepts_keys_of_several_types() -> None:
    assert calls(JSON).encode({"a": {1: 2, "b": None}}) == b'{"a":{"1":2,"b":null}}'


@pytest.mark.parametrize(
    ("codec", "value"),
    [
        *((MSGPACK, value) for value in ({(1, 2): 3}, 2**64, {1, 2}, "\ud800", object())),
        *((JSON, value) for value in (float("nan"), {(1, 2): 3}, {1, 2}, "\ud800", b"", [{1: 2, "1": 3}])),
        *((DECIMAL, value) for value in (0.1, "1", True, Decimal("NaN"), Decimal("1e10000"), Decimal("1" * 513))),
        *((DECIMAL_JSON, value) for value in (Decimal("Inf"), {Decimal(1): 2}, {1}, [{1: Decimal(2), "1": 3}])),
        *((DECIMAL_JSON, [Decimal(1), text]) for text in ("\ud800", 'a"\ud800', "\ud800a")),
        *((TEXT, value) for value in ("\ud800", b"", None)),
        *((BYTES, value) for value in ("a", None, 1, [1])),
        (OWN, 1.5),
        (Codec[Any]("PRICE", lambda value: str(value).encode(), float), "n/a"),
        (OWN._replace(encode=lambda value: str(value)), 1.5),  # type: ignore[arg-type,return-value]
    ],
)
def test_a_value_that_could_not_be_read_is_refused(codec: Codec[Any], value: Any) -> None:
    """Catches: OverflowError or AttributeError was raised instead of BadRequest; msgpack wrote a dictionary key that it
    could not read back.
    """
    with pytest.raises(BadRequest):
        calls(codec).encode(value)


def test_the_error_for_a_numeric_price_suggests_a_suitable_codec() -> None:
    for codec in (BYTES, TEXT):
        with pytest.raises(BadRequest, match=r"str\(value\).*codec=|codec=JSON.*str\(value\)"):
            calls(codec).encode(100.5)
    with pytest.raises(BadRequest, match="codec=TEXT"):
        calls(BYTES).encode("100.5")


@dataclasses.dataclass
class Order:
    size: int


class Fill(pydantic.BaseModel):
    price: Decimal


@pytest.mark.parametrize("value", [Order(5), Fill(price=Decimal(1)), np.int64(5), np.ones(2), date(2026, 1, 2)])
def test_following_the_remedy_for_an_unsupported_value_stores_it(value: Any) -> None:
    for codec in (BYTES, TEXT, JSON, DECIMAL_JSON, MSGPACK):
        is_document = codec not in (BYTES, TEXT)
        with pytest.raises(BadRequest, match="Codec of your own" if is_document else "codec=JSON") as raised:
            calls(codec).encode({"a": [value]} if is_document else value)
        (remedy,) = re.findall(r"convert it with (\S+\))", str(raised.value))
        converted = eval(remedy, {"dataclasses": dataclasses, "value": value})
        both = calls(codec if is_document else JSON)
        assert both.decode("k", both.encode(converted)) == converted


def test_a_missing_msgpack_package_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    """The error is raised when the client is created. Catches: the missing package made every value look unreadable."""
    monkeypatch.setitem(sys.modules, "msgpack", None)
    with pytest.raises(BadRequest, match="-m pip install msgpack"):
        Client("127.0.0.1", codec=MSGPACK)


def test_an_unreadable_value_names_its_key() -> None:
    with pytest.raises(Unreadable) as unreadable:
        calls(JSON).decode("price", b"{")
    assert unreadable.value.about == {"key": "price"}


def test_codecs_and_errors_can_be_passed_between_processes() -> None:
    """Catches: an error class with its own constructor arguments could not be unpickled."""
    for codec in (BYTES, TEXT, JSON, MSGPACK, DECIMAL, DECIMAL_JSON):
        assert pickle.loads(pickle.dumps(codec)) is codec
    own = Codec("TEXT", str.encode, bytes.decode)
    assert pickle.loads(pickle.dumps(own)) == own
    refused = pickle.loads(pickle.dumps(PreconditionFailed("the key has changed", 7).naming(key="a")))
    assert (str(refused), refused.key_revision, refused.about) == ("the key has changed", 7, {"key": "a"})
    assert pickle.loads(pickle.dumps(ConfigInvalid("a.toml", ["is empty"]))).faults == ["is empty"]


def test_an_invalid_transaction_operation_is_reported_as_given() -> None:
    client = Client("127.0.0.1")
    with pytest.raises(BadRequest, match=r"not in a list"):
        client.txn([Key("a").missing], then=Key("a").delete())  # type: ignore[arg-type]
    for wrong in (None, 7, "a"):
        with pytest.raises(BadRequest, match=r"Key\('a'\)\.put\(value\)"):
            client.txn(then=wrong)  # type: ignore[arg-type]
