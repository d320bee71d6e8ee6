"""The `top` command, which shows who and what loads the cluster."""

from __future__ import annotations

import asyncio
import contextlib
import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import datetime
from typing import Any

import click
from rich.console import Console, Group, RenderableType
from rich.live import Live
from rich.table import Table
from rich.text import Text

from vaultdb.cli import output
from vaultdb.cli.options import ClusterOptions, cluster_options
from vaultdb.cluster.tables import limits_text
from vaultdb.errors import Unavailable
from vaultdb.health import load
from vaultdb.health.no_answer import NoAnswer
from vaultdb.health.status_client import StatusClient
from vaultdb.net import tokens
from vaultdb.net.tls import trust_of

_REFRESH_S = 1.0
_TIMEOUT_MS = 2_000
_CLIENT_COLUMNS = {
    "conns": "connections",
    "requests": "requests_per_s",
    "writes": "write_requests_per_s",
    "B in": "received_bytes_per_s",
    "B out": "sent_bytes_per_s",
    "errors": "errors_per_s",
    "refused": "refused_per_s",
}

_Document = dict[str, Any]


@click.command()
@cluster_options
@click.option("--json", "as_json", is_flag=True, help="Print one complete report as JSON.")
@click.option(
    "-n", "rows", type=click.IntRange(1, 1_000), default=5, metavar="ROWS", help="Number of rows per table; default: 5."
)
def top(options: ClusterOptions, as_json: bool, rows: int) -> None:
    """Show the busiest clients, keys and prefixes, and slow requests.

    On a terminal, the report is refreshed every second until you press Ctrl-C. Otherwise it is printed once.
    """
    config, _ = options.connect()
    login, trust = tokens.TokenSource(None, configured_file=config.security.token_file), trust_of(config.security)
    clients = {node.name: StatusClient(node, _TIMEOUT_MS, trust) for node in config.nodes}
    with contextlib.suppress(KeyboardInterrupt):
        asyncio.run(_show(clients, login, rows, as_json=as_json))


async def _show(clients: Mapping[str, StatusClient], login: tokens.TokenSource, rows: int, *, as_json: bool) -> None:
    try:
        document = await _collect(clients, login.token)
        if not document["nodes"]:
            raise Unavailable("\n  ".join(["cannot get load statistics from any node:", *_missing(document)]))
        if as_json:
            click.echo(json.dumps(document, indent=2))
        elif not output.is_terminal():
            Console().print(render(document, rows))
        else:
            with Live(auto_refresh=False) as live:
                while True:
                    live.update(render(document, rows), refresh=True)
                    await asyncio.sleep(_REFRESH_S)
                    document = await _collect(clients, login.reload())
    finally:
        for client in clients.values():
            client.close()


async def _collect(clients: Mapping[str, StatusClient], token: str) -> _Document:
    """Return the load of the nodes that answer. The field `missing` says why the others do not."""

    async def fetch(client: StatusClient) -> load.LoadReport | str:
        client.set_token(token)
        try:
            return await load.fetch(client)
        except NoAnswer as error:
            return str(error)

    answers = dict(zip(clients, await asyncio.gather(*map(fetch, clients.values())), strict=True))
    merged = load.merge([answer for answer in answers.values() if not isinstance(answer, str)])
    return merged | {"missing": {name: answer for name, answer in answers.items() if isinstance(answer, str)}}


def _missing(document: _Document) -> list[str]:
    """Describe the nodes that did not answer, with one line for each reason."""
    names: dict[str, list[str]] = {}
    for name, reason in document["missing"].items():
        names.setdefault(reason, []).append(name)
    return [f"{', '.join(those)}: {reason}" for reason, those in names.items()]


def render(document: _Document, rows: int) -> Group:
    """Return the report for a terminal, with at most `rows` rows in each table."""
    return Group(*_parts(document, rows))


def _parts(document: _Document, rows: int) -> Iterator[RenderableType]:
    answered, total = len(document["nodes"]), len(document["nodes"]) + len(document["missing"])
    yield _text(f"Load of {answered} of {total} nodes, per second, averaged over {document['window_s']:.0f} s")
    for line in _missing(document):
        yield _text(f"Not included: {line}")
    clients = document["clients"][:rows]
    cells = [[row["label"], *(row[field] for field in _CLIENT_COLUMNS.values())] for row in clients]
    yield from _table(["client", *_CLIENT_COLUMNS], cells)
    for row in clients:
        if row["limits"]:
            yield _text(f"{row['label']} is limited to {limits_text(row['limits'])} on each node.")
    for field, name in (("keys", "key"), ("prefixes", "prefix")):
        cells = [[row[name], row["reads_per_s"], row["writes_per_s"]] for row in document[field][:rows]]
        yield from _table([f"{name} (sampled)", "reads", "writes"], cells)
    if document["hidden_keys"]:
        yield _text("Some busy keys are not shown, because your token cannot read them.")
    yield from _table(["slow request", "client", "node", "time", "status", "ms"], map(_slow, document["slow"][:rows]))


def _slow(row: _Document) -> list[str | float]:
    time = datetime.fromtimestamp(row["time_ms"] / 1000).astimezone().strftime("%H:%M:%S")
    request = f"{row['request']} {row['key'] or ''}".rstrip()
    return [request, load.client_label(row), row["node"], time, row["status"], row["duration_ms"]]


def _table(headings: Sequence[str], rows: Iterable[Sequence[str | float]]) -> Iterator[RenderableType]:
    """Yield a blank line and a table, or nothing if there are no rows. Numbers are aligned to the right."""
    rows = list(rows)
    if not rows:
        return
    table = Table(box=None, pad_edge=False)
    for heading, first in zip(headings, rows[0], strict=True):
        is_text = isinstance(first, str)
        table.add_column(heading, justify="left" if is_text else "right", overflow="fold", no_wrap=not is_text)
    for row in rows:
        table.add_row(*(_text(cell) if isinstance(cell, str) else _number(cell) for cell in row))
    yield ""
    yield table


def _text(text: str) -> Text:
    """Return text that may come from a client, without markup or control characters."""
    return Text(output.printable(text.encode(errors="backslashreplace")))


def _number(value: float) -> str:
    if value >= 10_000_000:
        return f"{value / 1_000_000:,.0f}M"
    if value >= 100_000:
        return f"{value / 1_000:,.0f}k"
    return f"{value:.1f}" if 0 < value < 10 and isinstance(value, float) else f"{value:,.0f}"


COMMANDS = (top,)
