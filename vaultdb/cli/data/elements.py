"""Prints the elements of a Redis collection for `vaultdb get`."""

from __future__ import annotations

from base64 import b64decode
from typing import Any

import click

from vaultdb import limits
from vaultdb.cli import output
from vaultdb.cli.console import advise
from vaultdb.client._core.requests import HistoryRequest, Read
from vaultdb.client.blocking import Client


def print_elements(client: Client[bytes], key: str, read: Read, *, as_json: bool, as_hex: bool) -> None:
    """Print one line for each element, or one line of JSON for each page."""
    offset, revisions = 0, set()
    while offset is not None:
        query: dict[str, Any] = {
            "key": key,
            "offset": offset,
            "limit": limits.ELEMENTS_PAGE_MAX,
            "consistency": str(read),
        }
        page: Any = client._run(client._calls.read(HistoryRequest("/elements", query))).result
        if as_json:
            output.print_json({"key": key, **page})
        elif page["elements"]:
            click.echo("\n".join(_line(page["type"], element, as_hex) for element in page["elements"]))
        offset = page["next"]
        revisions.add(page["revision"])
    if len(revisions) > 1:
        advise(
            "The key changed while it was being read, so elements may be missing or repeated. Use `vaultdb export` for"
            " a consistent copy.",
            err=True,
        )


def _line(kind: str, element: Any, as_hex: bool) -> str:
    def text(value: str | dict[str, str]) -> str:
        content = value.encode() if isinstance(value, str) else b64decode(value["base64"])
        return content.hex() if as_hex else output.format_field(content)

    if kind == "zset":
        return f"{text(element[0])}\t{str(element[1]).removesuffix('.0')}"
    if kind == "stream":
        return "\t".join([element[0], *map(text, element[1])])
    return "\t".join(map(text, element)) if kind == "hash" else text(element)
