"""Increments and numeric comparisons give right answers or errors, with every codec and on every interface."""

from __future__ import annotations

import json
import pickle
import struct
from decimal import Decimal
from typing import Any

import numpy as np
import pytest

from tests.cli.data.test_commands import run
from vaultdb import Client
from vaultdb.cli.connection import EXIT_NO
from vaultdb.client import BYTES, DECIMAL, DECIMAL_JSON, JSON, MSGPACK, TEXT, Codec, Key
from vaultdb.errors import BadRequest, NotANumber, OutOfRange

pytestmark = pytest.mark.system

OWN_DECIMAL: Codec[Any] = Codec("OWN", lambda value: str(value).encode(), lambda value: Decimal(value.decode()))
UNSIGNED: Codec[Any] = Codec("UNSIGNED", lambda value: value.to_bytes(8), int.from_bytes)
DOUBLE: Codec[Any] = Codec("DOUBLE", struct.Struct("<d").pack, lambda value: struct.unpack("<d", value)[0])
PICKLE: Codec[Any] = Codec("PICKLE", pickle.dumps, pickle.loads)
POSITION = Key("position")


def holds(client: Any, comparison: Any) -> bool:
    return bool(client.txn(comparison, then=Key("order").delete()))


def test_less_and_greater_compare_numbers_as_numbers(client: Any) -> None:
    client.increment("position", 10_000)
    for codec in (BYTES, TEXT, JSON, DECIMAL, DECIMAL_JSON, OWN_DECIMAL):
        other = client.using(codec=codec)
        assert other.increment("position", 0) == 10_000
        for low in (500, 9999.5, -1e30, Decimal("9999.99999999999999999999999999999"), np.int64(2), np.float32(0.1)):
            assert (holds(other, POSITION.value < low), holds(other, POSITION.value > low)) == (False, True)
        assert holds(other, POSITION.value < 10**30)


def test_equality_bytes_and_missing_keys_compare_as_bytes(client: Any) -> None:
    documents = client.using(codec=JSON)
    assert not holds(documents, POSITION.value < 500)
    documents.put("position", 10_000)
    assert holds(documents, POSITION.value == 10_000)
    assert holds(documents, POSITION.value != 10_000.0)
    assert holds(client, POSITION.value < b"500")
    assert holds(client.using(codec=TEXT), POSITION.value < "500")


def test_a_decimal_codec_tests_numbers_for_equality_as_numbers(client: Any) -> None:
    client.put("position", b"0.00")
    for codec in (DECIMAL, DECIMAL_JSON, OWN_DECIMAL):
        value = Key("position", codec=codec).value
        for zero in (0, 0.0, Decimal("-0.0"), np.int64(0)):
            assert (holds(client, value == zero), holds(client, value != zero)) == (True, False)
        assert holds(client, value != Decimal("0.001"))
    assert holds(client, Key("position", codec=DECIMAL_JSON).value != "0.00")


@pytest.mark.parametrize("stored", [b"null", b'"0"', b"[0]", b"{}", b"false", b""])
def test_a_document_does_not_equal_a_number(client: Any, stored: bytes) -> None:
    client.put_many({"position": stored, "least": b"-1.0", "greatest": b"9.90"})
    for codec in (DECIMAL_JSON, OWN_DECIMAL):
        assert not holds(client, Key("position", codec=codec).value == 0)
        assert holds(client, Key("position", codec=codec).value != 0)
        assert holds(client, Key("least", codec=codec).value == -1)
        assert holds(client, Key("greatest", codec=codec).value == Decimal("9.9"))
    with pytest.raises(NotANumber):
        holds(client, Key("position", codec=DECIMAL).value == 0)


def test_a_non_numeric_value_fails_the_transaction(client: Any) -> None:
    client.put("position", b"flat")
    with pytest.raises(NotANumber, match=r"compare\[0\].*position.*flat"):
        client.txn(POSITION.value < 500, then=Key("order").put(b"1"), otherwise=Key("order").put(b"2"))
    assert client.get("order") is None
    with pytest.raises(BadRequest, match="not a decimal number"):
        holds(client, POSITION.value < float("nan"))


@pytest.mark.parametrize("codec", [MSGPACK, DOUBLE, PICKLE, UNSIGNED], ids=lambda codec: codec.name)
def test_a_binary_codec_refuses_what_it_would_get_wrong(client: Any, codec: Codec[Any]) -> None:
    other = client.using(codec=codec)
    with pytest.raises(BadRequest, match=r"codec=JSON"):
        other.increment("position", 5)
    with pytest.raises(BadRequest, match=r"codec=JSON"):
        other.txn(then=POSITION.increment(5))
    with pytest.raises(BadRequest, match=r"codec=JSON"), other.batch() as batch:
        batch.increment("position", 5)
    assert client.get("position") is None
    other.put("position", 10_000)
    if codec is UNSIGNED:  # its bytes sort like its numbers
        assert (holds(other, POSITION.value < 500), holds(other, POSITION.value > 500)) == (False, True)
    else:
        with pytest.raises(BadRequest, match=r"codec=JSON"):
            holds(other, POSITION.value < 500)


def test_the_command_line_compares_numbers_as_numbers(address: str) -> None:
    def status(*lines: str) -> int:
        return run("txn", *lines, "--nodes", address).exit_code

    def document(**operand: Any) -> str:
        return json.dumps({"compare": [{"key": "position", **operand}], "then": [{"get": "position"}]})

    with Client(address) as client:
        client.put_many({"position": b"10000", "day": b"2026-12-01"})
    assert status("if value position < 500", "get position") == EXIT_NO
    assert status("if value position > -0.5", "get position") == 0
    assert status("if value position = 10000.0", "get position") == EXIT_NO
    assert status("if value day < 2026-12-02", "get day") == 0
    assert "is not a decimal number" in run("txn", "if value day < 5", "get day", "--nodes", address).stderr
    assert status(document(number="10000.0")) == 0
    assert status(document(number=500, relation="<")) == EXIT_NO
    assert status(document(value="500", relation="<")) == 0


def test_decimal_increments_are_exact_in_every_kind_of_call(client: Any) -> None:
    assert repr(client.increment("position", Decimal("0.10"))) == "Decimal('0.10')"
    assert client.txn(POSITION.value >= 0.1, then=POSITION.increment(Decimal(2))).results == [Decimal("2.10")]
    with client.batch() as batch:
        batch.increment("position", Decimal("1e-40"))
    assert client.get("position") == b"2.1" + b"0" * 38 + b"1"
    assert not holds(client, POSITION.value <= 2.1)
    with pytest.raises(OutOfRange, match=r"above the max of 3\.1"):
        client.increment("position", 1, max=Decimal("3.1"))
    with pytest.raises(NotANumber):
        client.increment("position", 1)
    for invalid in (0.5, "0.5", Decimal("NaN"), Decimal("1e999999"), Decimal("0e-999999")):
        with pytest.raises(BadRequest):
            client.increment("position", invalid)


def test_a_decimal_codec_adds_whole_amounts_to_fractions(client: Any) -> None:
    for codec in (DECIMAL, DECIMAL_JSON, OWN_DECIMAL):
        other = client.using(codec=codec)
        for start in (187, Decimal("187.50")):
            other.put("position", start)
            other.transact(lambda tx: tx.increment("position"))
            with other.batch() as batch:
                pending = batch.increment("position")
            sums = [pending.value, other.increment("position")]
            sums += client.txn(then=Key("position", codec=codec).increment(max=999)).results
            assert repr(sums) == repr([start + 2, start + 3, start + 4])
            with pytest.raises(OutOfRange) as raised:
                other.increment("position", 10, max=200)
            assert (raised.value.about["by"], raised.value.about["max"]) == (10, 200)


def test_whole_amounts_stay_integers_if_the_cluster_has_no_decimal_increments(client: Any) -> None:
    client._calls.executor.decimal_support._next_probe_ns = 1 << 62
    assert client.using(codec=DECIMAL).increment("position", 2) == 2
