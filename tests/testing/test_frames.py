"""Tests examples/frames.py against its description in docs/developing/recipes.md, on an in-memory node."""

from __future__ import annotations

from decimal import Decimal

import pandas as pd
import pytest

from examples import frames
from vaultdb import Client
from vaultdb.errors import BadRequest, Undecided
from vaultdb.testing import MemoryNode

TIMES = ["2026-01-02T10:31:58.123456789-05:00", "2026-11-01T01:30:00-04:00", "2026-11-01T01:30:00-05:00"]
"""The last two have the same local time in New York, but are an hour apart."""


def sample_frame() -> pd.DataFrame:
    return pd.DataFrame(
        {
            "symbol": ["AAPL", "Ünal", None],
            "price": [Decimal("187.440"), Decimal("0.1234567890123456789012345678901"), None],
            "size": [2**63 - 1, -1, 0],
            "left": pd.array([2**62 + 1, None, 0], dtype="Int64"),
            "time": pd.to_datetime(TIMES, utc=True, format="ISO8601").tz_convert("America/New_York"),
            "settled": pd.to_datetime(["2026-01-05", None, "2026-11-03"]),
            "ratio": [0.1, float("nan"), 1e300],
            "buy": [True, False, True],
        },
        index=["trades/1", "trades/2", "trades/3"],
    )


def test_a_frame_comes_back_as_it_was(client: Client[str]) -> None:
    frame = sample_frame()
    types = {**frame.dtypes, "price": Decimal}
    frames.write(client, frame)
    back = frames.read(client.scan("trades/"), types)
    pd.testing.assert_frame_equal(back, frame)
    assert [str(price) for price in back["price"]] == [str(price) for price in frame["price"]]
    some = frames.read(client.scan(start="trades/2"), {"size": "int64"})
    pd.testing.assert_frame_equal(some, frame.loc["trades/2":, ["size"]])


def test_without_rows_the_columns_have_their_types(client: Client[str]) -> None:
    frame = sample_frame()[:0]
    frames.write(client, frame)
    pd.testing.assert_frame_equal(frames.read(client.scan("trades/"), {**frame.dtypes, "price": Decimal}), frame)


def test_numbers_of_other_programs_are_exact(client: Client[str]) -> None:
    client.put("trades/1", '{"price": 187.4400000000000000001, "size": 100}')
    assert frames.read(client.scan("trades/"), {"price": Decimal})["price"].item() == Decimal("187.4400000000000000001")


@pytest.mark.long
def test_many_rows_go_in_several_requests(client: Client[str]) -> None:
    """The frame has more rows than fit in one request."""
    frame = pd.DataFrame({"n": range(12_345)}, index=[f"n/{n:06}" for n in range(12_345)])
    frames.write(client, frame)
    pd.testing.assert_frame_equal(frames.read(client.scan("n/"), {**frame.dtypes}), frame)


def test_a_frame_can_be_written_again_after_an_unknown_outcome(client: Client[str], node: MemoryNode) -> None:
    node.lose_next_write(done=True)
    with pytest.raises(Undecided):
        frames.write(client, sample_frame())
    frames.write(client, sample_frame())
    assert len(frames.read(client.scan(), {"size": "int64"})) == 3


def test_nothing_is_written_if_a_key_is_duplicated(client: Client[str]) -> None:
    """The duplicate key would be sent in a later request."""
    keys = [f"n/{n:06}" for n in range(frames.ROWS)]
    with pytest.raises(ValueError, match="the same key: n/000007"):
        frames.write(client, pd.DataFrame({"n": 1}, index=[*keys, keys[7]]))
    assert not list(client.scan())


def test_an_index_of_numbers_is_refused(client: Client[str]) -> None:
    """Converted to strings, the numbers would sort in a different order."""
    with pytest.raises(BadRequest, match="a key must be a str, not int: 0"):
        frames.write(client, sample_frame().reset_index())


def test_a_column_that_a_row_does_not_have_is_named(client: Client[str]) -> None:
    frames.write(client, sample_frame())
    with pytest.raises(KeyError, match="prize"):
        frames.read(client.scan(), {"prize": Decimal})
