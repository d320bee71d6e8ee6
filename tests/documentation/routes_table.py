"""Writes the table of routes in docs/http.md from the one that the server has: `make docs`."""

from __future__ import annotations

import json
from collections.abc import Iterator

from bench.harness.cluster import ROOT
from bench.perf.ycsb import report
from vaultdb.api.http.routing.openapi import required_token
from vaultdb.api.http.routing.routes import ROUTES

PAGE = ROOT / "docs" / "http.md"
HEADING = "## Routes"


def section() -> str:
    head = "A node lists these at `/docs`, with an example of each, and for programs at `/openapi.json`."
    return "\n".join([HEADING, "", head, "", "| request | what it does | access |", "|---|---|---|", *_rows(), ""])


def _rows() -> Iterator[str]:
    for route in ROUTES:
        link = f" ([{route.page.partition('.')[0]}]({route.page}))" if route.page else ""
        for method, operation in route.documented.items():
            body = f" with `{json.dumps(operation.example_body)}`" if isinstance(operation.example_body, dict) else ""
            answer = (
                f": `{json.dumps(operation.example_response, ensure_ascii=False)}`"
                if operation.example_response is not None
                else ""
            )
            yield f"| `{method} {route.path}`{body} | {operation.summary}{answer}{link} | {required_token(operation.right)} |"


if __name__ == "__main__":
    report.update(PAGE, section(), HEADING)
