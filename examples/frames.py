"""Writes and reads pandas data frames, keeping their types. See docs/developing/recipes.md."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from decimal import Decimal
from typing import Any

import pandas as pd

from vaultdb import Client
from vaultdb.client import Entry

ROWS = 1_000
"""The number of rows in one request, which is limited to 4 MiB."""


def write(client: Client[str], frame: pd.DataFrame) -> None:
    """Store each row as a JSON object, with the frame's index as the key."""
    if not frame.index.is_unique:
        raise ValueError(f"several rows have the same key: {frame.index[frame.index.duplicated()][0]}")
    for first in range(0, len(frame), ROWS):
        part = frame.iloc[first : first + ROWS]
        rows = part.astype(object).where(part.notna(), None).to_dict("index")
        client.put_many({key: json.dumps(row, default=str, allow_nan=False) for key, row in rows.items()})


def read(entries: Iterable[Entry[str]], types: Mapping[str, Any]) -> pd.DataFrame:
    """Build a frame from the entries of a scan. `types` maps each column to its dtype or to Decimal."""
    keys, columns = list[str](), {name: list[Any]() for name in types}
    for entry in entries:
        keys.append(entry.key)
        row = json.loads(entry.value or "", parse_float=Decimal)
        for name, cells in columns.items():
            cells.append(row[name])
    index = pd.Index(keys, dtype=str)
    return pd.DataFrame({name: _typed(cells, types[name], index) for name, cells in columns.items()}, index=index)


def _typed(cells: list[Any], kind: Any, index: pd.Index) -> pd.Series:
    if kind is Decimal:
        return pd.Series([cell if cell is None else Decimal(cell) for cell in cells], index, dtype=object)
    return pd.Series(cells, index, dtype=object).astype(kind)
