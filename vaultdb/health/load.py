"""Fetches and parses the nodes' responses to GET /load, and merges them for the whole cluster. `vaultdb top` and the
monitor show the result. The models also generate the OpenAPI schema.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Annotated, Any

from pydantic import BaseModel, Field, FiniteFloat
from pydantic.json_schema import SkipJsonSchema

from vaultdb import limits
from vaultdb.health.no_answer import NoAnswer
from vaultdb.health.status_client import StatusClient

_BYTES_MAX = 8 * limits.MIB
"""The size limit of a response to GET /load. The response names up to 168 database keys, and JSON escaping can make
each key six times as long.
"""

_Row = dict[str, Any]
_Base64 = Annotated[str | SkipJsonSchema[None], Field(description="The bytes in base64, if they are not UTF-8.")]


class _Client(BaseModel):
    token: str | None
    address: str | None
    name: str | None


class ClientLoad(_Client):
    connections: int
    requests_per_s: FiniteFloat
    write_requests_per_s: FiniteFloat
    received_bytes_per_s: FiniteFloat
    sent_bytes_per_s: FiniteFloat
    errors_per_s: FiniteFloat
    refused_per_s: FiniteFloat


class KeyLoad(BaseModel):
    key: str
    key_base64: _Base64 = None
    reads_per_s: FiniteFloat
    writes_per_s: FiniteFloat


class PrefixLoad(BaseModel):
    prefix: str
    prefix_base64: _Base64 = None
    reads_per_s: FiniteFloat
    writes_per_s: FiniteFloat


class SlowRequest(_Client):
    id: int
    time_ms: int
    duration_ms: FiniteFloat
    protocol: str = Field(json_schema_extra={"enum": ["http", "redis"]})
    request: str = Field(description="The method and route, or the command.")
    key: str | None = Field(description="Null if there is none, or if the caller may not read it.")
    key_base64: _Base64 = None
    status: int = Field(description="The HTTP status, or its equivalent for a Redis reply.")


class TokenLimits(BaseModel):
    token: str
    reads: int | None
    writes: int | None
    written_bytes: int | None
    connections: int | None


class LoadReport(BaseModel):
    """One node's response to GET /load. Clients, keys and prefixes are listed busiest first."""

    node: str
    window_s: FiniteFloat = Field(description="The time over which the rates are averaged.")
    clients: list[ClientLoad] = Field(description="A row without a token or address sums up the rest.")
    keys: list[KeyLoad] = Field(description="Estimated from a sample.")
    prefixes: list[PrefixLoad]
    hidden_keys: int = Field(description="The number of busy keys that the caller may not read.")
    slow: list[SlowRequest] = Field(description="The latest slow requests, newest first.")
    limits: list[TokenLimits]


def parse(document: object) -> LoadReport:
    """Check a decoded response to GET /load. Raises ValueError."""
    return LoadReport.model_validate(document)


async def fetch(client: StatusClient) -> LoadReport:
    """Return the load of one node. Raises NoAnswer."""
    try:
        return parse(await client.get_json("/load", bytes_max=_BYTES_MAX))
    except NoAnswer as error:
        if error.status == 404:
            raise NoAnswer(
                "the node's release is too old to report its load; upgrade it", status=error.status
            ) from error
        raise
    except ValueError as error:
        raise NoAnswer("the node sent an invalid response to GET /load") from error


def merge(reports: Sequence[LoadReport]) -> _Row:
    """Merge the nodes' load reports into one JSON document with the fields of GET /load.

    A list `nodes` replaces the field `node`, and each slow request names its node. Each client also gets a `label` for
    display, and the `limits` of its token.
    """
    token_limits = {row.token: row.model_dump() for report in reports for row in report.limits}
    clients = _summed((row for report in reports for row in report.clients), lambda row: row["requests_per_s"])
    slow = [{"node": report.node, **row.model_dump()} for report in reports for row in report.slow]
    return {
        "nodes": [report.node for report in reports],
        "window_s": max((report.window_s for report in reports), default=0),
        "clients": [
            {"label": client_label(row), **row, "limits": token_limits.get(row["token"])}
            for row in clients[: limits.LOAD_CLIENT_ROWS_MAX]
        ],
        "keys": _summed((row for report in reports for row in report.keys), _uses)[: limits.LOAD_KEY_ROWS_MAX],
        "prefixes": _summed((row for report in reports for row in report.prefixes), _uses)[: limits.LOAD_KEY_ROWS_MAX],
        "hidden_keys": max((report.hidden_keys for report in reports), default=0),
        "slow": sorted(slow, key=lambda row: -row["time_ms"])[: limits.SLOW_REQUESTS_MAX],
        "limits": [token_limits[name] for name in sorted(token_limits)],
    }


def client_label(row: _Row) -> str:
    """Return a display name for the client in `row`, an item of a load report's `clients` or `slow` list."""
    return row["token"] or " ".join(filter(None, (row["address"], row["name"]))) or "other clients"


def _uses(row: _Row) -> float:
    return float(row["reads_per_s"] + row["writes_per_s"])


def _summed(rows: Iterable[BaseModel], load: Callable[[_Row], float]) -> list[_Row]:
    """Merge the items of `rows` that are equal in all non-numeric fields, by adding up their numeric fields. Return the
    merged items sorted by `load`, highest first.
    """
    totals: dict[tuple[object, ...], _Row] = {}
    for row in (model.model_dump() for model in rows):
        numbers = [name for name, value in row.items() if isinstance(value, int | float)]
        total = totals.setdefault(tuple(value for name, value in row.items() if name not in numbers), row)
        if total is not row:
            total.update({name: round(total[name] + row[name], 1) for name in numbers})
    return sorted(totals.values(), key=load, reverse=True)
