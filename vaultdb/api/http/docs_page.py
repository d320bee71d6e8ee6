"""Renders the OpenAPI document as /docs, a page that needs no scripts and no other server."""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Iterator
from html import escape

from vaultdb import __version__
from vaultdb.api.http.openapi import JSON, RAW, Route, Schema

_PATH_EXAMPLES = {"key": "price", "id": "10", "name": "desk"}
_STYLE = """
body { font: 16px/1.5 system-ui, sans-serif; max-width: 60rem; margin: 2rem auto; padding: 0 1rem; color: #1c2733 }
h2 { font: 600 1.05rem/1.4 ui-monospace, monospace; margin: 2.2rem 0 .3rem }
h2 b { color: #0b6bcb }
p { margin: .3rem 0 }
td { padding: 0 1rem 0 0; vertical-align: top }
pre { background: #f3f5f8; padding: .6rem .8rem; overflow-x: auto; border-radius: 4px }
small { color: #5a6b7d }
a { color: #0b6bcb }
nav { columns: 17rem; margin: 1.2rem 0; font: .9rem/1.75 ui-monospace, monospace }
nav a { display: block; text-decoration: none }
nav b { display: inline-block; width: 7ch }
h2 a { float: right; font: .85rem/1.75 system-ui, sans-serif }
@media (prefers-color-scheme: dark) {
  body { background: #12181f; color: #dbe4ee }
  pre { background: #1d2732 }
  h2 b, a { color: #6db3ff }
  small { color: #9ba6b5 }
}
"""


def render(routes: Collection[Route], document: Schema) -> str:
    parts = [
        "<!doctype html><html lang=en><meta charset=utf-8><meta name=viewport content='width=device-width'>",
        f"<title>VaultDB's HTTP API</title><style>{_STYLE}</style>",
        f"<main><h1>VaultDB {escape(__version__)}: HTTP API</h1>",
        "<p>You can send any request to any node. <a href=/openapi.json>openapi.json</a> has the full schemas.",
        "<nav id=index aria-label=Index>",
        *(f"<a href=#{route.operation_id}><b>{route.method}</b>{escape(route.path)}</a>" for route in routes),
        "</nav>",
    ]
    return "\n".join([*parts, *(line for route in routes for line in _section(route, document)), "</main>"])


def _section(route: Route, document: Schema) -> Iterator[str]:
    operation = document["paths"][route.openapi_path][route.method.lower()]
    query = [parameter for parameter in operation["parameters"] if parameter.get("in") == "query"]
    yield f"<h2 id={route.operation_id}><b>{route.method}</b> {escape(route.path)}<a href=#index>Index</a></h2>"
    yield f"<p>{_code_spans(operation['summary'])} <small>({_code_spans(route.access)})</small>"
    if query:
        yield "<table>"
        for parameter in query:
            values = " ".join(parameter["schema"].get("enum", ()))
            yield f"<tr><td><code>{parameter['name']}</code><td>{_code_spans(parameter['description'])}<td>{values}"
        yield "</table>"
    url = "localhost:11000" + re.sub(r"<(\w+)>", lambda found: _PATH_EXAMPLES.get(found[1], found[0]), route.path)
    if pairs := [f"{one['name']}={value}" for one in query for value in one["schema"].get("examples", ())]:
        url = f"'{url}?{'&'.join(pairs)}'"
    body = _example(operation.get("requestBody", {}), document)
    method = "" if route.method == ("POST" if body else "GET") else f"-X {route.method} "
    command = f"curl {method}-d '{body}' {url}" if body else f"curl {method}{url}"
    output = _example(operation["responses"][str(route.signature.reply.status)], document)
    yield f"<pre tabindex=0>{escape(command)}\n{escape(output)}</pre>"


def _example(message: Schema, document: Schema) -> str:
    """Return the example body of a request or response, or "" if its model has none."""
    content = message.get("content", {})
    if JSON not in content:
        return "100.5" if RAW in content else ""
    schema = content[JSON]["schema"]
    while "examples" not in schema:
        if "$ref" in schema:
            schema = document["components"]["schemas"][schema["$ref"].rpartition("/")[2]]
        elif "anyOf" in schema:
            schema = schema["anyOf"][0]
        else:
            return ""
    return json.dumps(schema["examples"][0], ensure_ascii=False)


def _code_spans(text: str) -> str:
    return re.sub("`([^`]+)`", r"<code>\1</code>", escape(text))
