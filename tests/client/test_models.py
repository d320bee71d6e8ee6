"""`model_codec` stores dataclasses and pydantic models exactly, or refuses them."""

from __future__ import annotations

import enum
import pickle
import sys
import threading
from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal
from typing import Any
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import pytest
from pydantic import BaseModel, ConfigDict, Field, SecretStr, computed_field

from vaultdb import Client
from vaultdb.client import model_codec
from vaultdb.errors import BadRequest, Unreadable


class Side(enum.Enum):
    BUY = "buy"


@dataclass
class Order:
    id: UUID
    side: Side
    limit: Decimal
    time: datetime


class Fill(BaseModel):
    model_config = ConfigDict(strict=True, extra="forbid")

    order: Order
    share: float = Field(alias="Share")

    @computed_field
    def percent(self) -> float:
        return 100 * self.share


class Loose(BaseModel):
    anything: Any = None
    secret: SecretStr | None = None
    number: float | None = None
    price: Decimal = Decimal(0)


@pytest.fixture
def client(memory_node: Any) -> Client[bytes]:
    return Client(memory_node.address)


REPEATED_HOUR = datetime(2026, 11, 1, 1, 30, 0, 123456, ZoneInfo("America/New_York"), fold=1)
ORDER = Order(uuid4(), Side.BUY, Decimal("0.123456789012345678901234567890"), REPEATED_HOUR)


@pytest.mark.parametrize("value", [ORDER, Fill(order=ORDER, Share=1e-7)], ids=["dataclass", "pydantic"])
def test_a_model_is_read_back_exactly_with_a_pickled_codec(any_client: Any, value: Any) -> None:
    codec = pickle.loads(pickle.dumps(model_codec(type(value))))
    any_client.put("k", codec.encode(value))
    found = codec.decode(any_client.get("k"))
    assert type(found) is type(value)
    order = getattr(found, "order", found)
    assert (order.id, order.side, str(order.limit)) == (ORDER.id, Side.BUY, str(ORDER.limit))
    assert order.time.isoformat() == REPEATED_HOUR.isoformat()


@pytest.mark.parametrize("digits", ["187.50", "0.12345678901234567890123", "0.1"])
def test_a_decimal_that_was_stored_as_a_json_number_keeps_its_digits(digits: str) -> None:
    found = model_codec(Loose).decode(f'{{"price": {digits}, "number": 0.1}}'.encode())
    assert (str(found.price), found.number) == (digits, 0.1)


@pytest.mark.parametrize(
    "value",
    [
        Loose(anything=[Decimal(1)]),
        Loose(secret=SecretStr("password")),
        Loose(number=float("nan")),
        Loose.model_construct(price=187.44),
        ORDER,
        None,
    ],
)
def test_a_value_that_would_change_is_refused(client: Any, value: Any) -> None:
    with pytest.raises(BadRequest, match="Loose codec"):
        client.using(codec=model_codec(Loose)).put("k", value)


def test_a_value_of_another_shape_is_unreadable(client: Any) -> None:
    orders = client.using(codec=model_codec(list[Order]))
    orders.put("k", [ORDER])
    for stored in (b"{}", b"\xff"):
        client.put("k", stored)
        with pytest.raises(Unreadable):
            orders.get("k")


def test_mistakes_are_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    for wrong in (ORDER, threading.Thread):
        with pytest.raises(BadRequest):
            model_codec(wrong)
    monkeypatch.setitem(sys.modules, "pydantic", None)
    with pytest.raises(BadRequest, match="pip install pydantic"):
        model_codec(Order)
