"""Generates the API's documentation from the route table: OpenAPI 3.1 for programs, and a self-contained HTML page."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Sequence
from html import escape
from typing import Any

from vaultdb import __version__, limits
from vaultdb.api.http.endpoints import archiving, history, space
from vaultdb.api.http.routing.route import ANY_TOKEN, JSON, KEYS, PUBLIC, RAW, WRITE, Endpoint, Route
from vaultdb.api.http.schemas import bodies, header_schemas
from vaultdb.api.http.schemas.json_schema import COUNT, TEXT, Schema, between, enum, ref
from vaultdb.api.model import levels

_POSITIVE = COUNT | {"minimum": 1}
_ROWS = between(1, history.ROWS_MAX)
_NAME = TEXT | {"pattern": archiving.NAME_PATTERN}
_PARAMETERS: dict[str, tuple[Schema, str]] = {
    "ack": (TEXT, "`queued` answers before the commit, and may lose the write"),
    "ttl_ms": (bodies.TTL_MS, "after this time the key is deleted"),
    "lease": (bodies.LEASE, "the key is deleted when this lease ends"),
    "consistency": (TEXT, "how fresh the answer must be"),
    "max_staleness_ms": (between(0, levels.STALENESS_MS_MAX), "for `consistency=bounded`: how old the answer may be"),
    "min_revision": (COUNT, "wait until this node has reached the revision"),
    "prefix": (TEXT, "keys that begin so; empty for every key"),
    "start": (TEXT, "keys from this one on"),
    "end": (TEXT, "keys before this one"),
    "key": (bodies.KEY, "this key alone"),
    "limit": (_POSITIVE, "at most so many keys"),
    "cursor": (TEXT, "go on where the page before ended"),
    "final": (TEXT, "end the scan after `limit` keys, without keeping a cursor"),
    "reverse": (TEXT, "the last key first"),
    "keys_only": (TEXT, "leave out the values"),
    "count": (TEXT, "only count the keys"),
    "revision_at_least": (COUNT, "keys that were written at this revision or later"),
    "from_revision": (COUNT, "the revision to begin with"),
    "to_revision": (COUNT, "the revision to end with, instead of the current one"),
    "revision": (COUNT, "the state at this revision, instead of the current one"),
    "at": (TEXT, "the state at this time, such as `2026-12-20T10:32:00Z`"),
    "from": (TEXT, "the same as `from_revision`, as a time"),
    "to": (TEXT, "the same as `to_revision`, as a time"),
    "conflate": (TEXT, "send a slow reader only the latest value of each key"),
    "progress_ms": (
        between(limits.WATCH_PROGRESS_MS_MIN, limits.WATCH_PROGRESS_MS_MAX),
        "the interval between progress events",
    ),
    "at_revision": (COUNT, "the state at this revision, instead of the current one"),
    "age_ms": (bodies.TTL_MS, "keep changes for this long, at least a minute"),
    "/cluster/log?after": (between(0, archiving.NUMBER_MAX), "the last log index that the caller has"),
    "/cluster/archiver?owner": (_NAME, "the name of the archiver"),
    "/cluster/archiver?timeline": (_NAME, "the name for the cluster's timeline, if it has none yet"),
    "/cluster/archiver?abandon": (_NAME, "a timeline that must be replaced by the new one"),
    "/append?prefix": (bodies.TAPE, "the tape; the key is this prefix and the next number in 20 digits"),
    "/retention?count": (_POSITIVE, "keep this many changes of each key"),
    "/history?limit": (_ROWS, "the maximum number of changes; the page of a range ends with a whole revision"),
    "/history?from_revision": (COUNT, "for a range: the first revision to list, instead of the oldest that is kept"),
    "/history?format": (TEXT, "for a range: `csv` returns all changes as one file, instead of pages"),
    "/usage?separator": (bodies.KEY, "what separates the segments of keys, `/` by default"),
    "/usage?order": (TEXT, "`size` lists the largest entries, and `name` all entries in pages"),
    "/usage?limit": (between(1, space.ENTRIES_MAX), "the maximum number of entries, 100 by default"),
    "/diff?limit": (_ROWS, "the maximum number of keys"),
    "/watch?from_revision": (_POSITIVE, "the revision to begin with"),
}
"""The schema and the meaning of each parameter, by its name, or by path and name if they differ between routes."""
_EXAMPLE_QUERIES = {"/append": "?prefix=trades/", "/history": "?key=price", "/diff": "?prefix=price&from_revision=4700"}
_EXAMPLES = {"key": "price", "id": "10", "name": "desk"}
_IN_PATH = {"key": "percent-encoded; slashes are kept", "id": "as the answer that made it says", "name": "its name"}
_TOKENS = {
    PUBLIC: "no token",
    ANY_TOKEN: "any token",
    KEYS: "a token for the keys",
    WRITE: "a token that can write",
}
_BYTES = TEXT | {"format": "binary"}
_STREAMS = ("application/x-ndjson", "text/event-stream")
_SCHEMAS = bodies.REQUESTS | bodies.RESPONSES


def document(routes: Sequence[Route]) -> dict[str, Any]:
    paths: dict[str, dict[str, Any]] = {}
    for route in routes:
        path = re.sub("<(key|id|name)>", r"{\1}", route.path)
        paths[path] = {
            method.lower(): _describe_operation(route, method, one) for method, one in route.documented.items()
        }
    problem = {"application/problem+json": {"schema": ref("Problem")}}
    return {
        "openapi": "3.1.0",
        "info": {"title": "VaultDB", "version": __version__, "description": "Any node answers every request."},
        "paths": paths,
        "components": {
            "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}},
            "schemas": _SCHEMAS,
            "parameters": {
                name: {"name": name, "in": "header", "schema": schema, "description": description}
                for name, (schema, description) in header_schemas.REQUEST_HEADERS.items()
            },
            "headers": {
                name: {"schema": schema, "description": description}
                for name, (schema, description) in header_schemas.RESPONSE_HEADERS.items()
            },
            "responses": {"Error": _response("An error.", header_schemas.ERROR_HEADERS, problem)},
        },
    }


def _describe_operation(route: Route, method: str, operation: Endpoint) -> dict[str, Any]:
    headers = (*operation.headers.request, *header_schemas.ALWAYS.request)
    described: dict[str, Any] = {
        "summary": operation.summary,
        "operationId": _operation_id(route, method),
        "parameters": [
            *(
                {"name": name, "in": "path", "required": True, "schema": TEXT, "description": _IN_PATH[name]}
                for name in re.findall("<(key|id|name)>", route.path)
            ),
            *_query_parameters(operation),
            *({"$ref": f"#/components/parameters/{name}"} for name in headers),
        ],
        "responses": _responses(operation),
        "security": [] if operation.right == PUBLIC else [{"token": []}, {}],
    }
    if operation.right != PUBLIC:
        described["description"] = f"On a node that wants tokens: {required_token(operation.right)}."
    if isinstance(operation.example_body, bytes):
        described["requestBody"] = {"content": {RAW: {"schema": _BYTES, "example": operation.example_body.decode()}}}
    elif operation.example_body is not None:
        content = {JSON: _json(operation.takes, operation.example_body)}
        described["requestBody"] = {"required": "body" in operation.required, "content": content}
    return described


def _operation_id(route: Route, method: str) -> str:
    return re.sub(r"\W+", "_", f"{method.lower()}{route.path}").strip("_")


def required_token(right: str) -> str:
    """Describe the token that an endpoint with this right requires."""
    return _TOKENS.get(right, f"a token with `--may {right}`")


def _query_parameters(operation: Endpoint) -> Iterator[dict[str, Any]]:
    for name, values in operation.query.items():
        schema, what = _PARAMETERS.get(f"{operation.path}?{name}") or _PARAMETERS[name]
        yield {
            "name": name,
            "in": "query",
            "required": name in operation.required,
            "schema": schema if values is None else enum(*values),
            "description": what,
        }


def _responses(operation: Endpoint) -> dict[str, Any]:
    headers = operation.headers.response
    content = {kind: _content(operation, kind) for kind in operation.types}
    responses = {str(operation.status): _response("Done.", headers, content)}
    if "ack" in operation.query:
        queued = {JSON: _json("Queued", {"ack": "queued"})}
        responses["202"] = _response("The write is queued, and not committed yet.", ("Vaultdb-Ack",), queued)
    if operation.headers is header_schemas.WATCH:
        responses["204"] = _response("The watch has ended with `compacted`, and cannot be resumed.", ())
    if operation.headers is header_schemas.READ:
        responses["304"] = _response("The key still has the revision in If-None-Match.", headers)
    return responses | {"default": {"$ref": "#/components/responses/Error"}}


def _response(description: str, headers: Sequence[str], content: dict[str, Any] | None = None) -> dict[str, Any]:
    names = (*headers, *header_schemas.ALWAYS.response)
    return {
        "description": description,
        "headers": {name: {"$ref": f"#/components/headers/{name}"} for name in names},
        **({"content": content} if content else {}),
    }


def _content(operation: Endpoint, media_type: str) -> dict[str, Any]:
    if media_type == JSON:
        return _json(operation.returns, operation.example_response)
    if media_type in _STREAMS:  # OpenAPI 3.1 has no field for the items of a stream
        return {"schema": TEXT, "x-itemSchema": ref(operation.items)}
    return {"schema": TEXT if media_type.startswith("text/") else _BYTES}


def _json(name: str, example: dict[str, Any]) -> dict[str, Any]:
    """Return the OpenAPI media type object for a schema. An abridged example is left out, because tools would report it
    as invalid.
    """
    is_complete = example.keys() >= set(_SCHEMAS[name].get("required", ()))
    return {"schema": ref(name), **({"example": example} if is_complete else {})}


# The page.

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


def page(routes: Sequence[Route]) -> str:
    parts = [
        "<!doctype html><html lang=en><meta charset=utf-8><meta name=viewport content='width=device-width'>",
        f"<title>VaultDB's HTTP API</title><style>{_STYLE}</style>",
        f"<main><h1>VaultDB {escape(__version__)}: HTTP API</h1>",
        "<p>Any node answers every request. For programs: <a href=/openapi.json>openapi.json</a>.",
        "<nav id=index aria-label=Index>",
        *(
            f"<a href=#{_operation_id(route, method)}><b>{method}</b>{escape(route.path)}</a>"
            for route in routes
            for method in route.documented
        ),
        "</nav>",
    ]
    for route in routes:
        for method, operation in route.documented.items():
            parts += _section(route, method, operation)
    return "\n".join([*parts, "</main>"])


def _section(route: Route, method: str, operation: Endpoint) -> Iterator[str]:
    yield f"<h2 id={_operation_id(route, method)}><b>{method}</b> {escape(route.path)}<a href=#index>Index</a></h2>"
    yield f"<p>{_code_spans(operation.summary)} <small>({_code_spans(required_token(operation.right))})</small>"
    if operation.query:
        yield "<table>"
        for parameter in _query_parameters(operation):
            values = " ".join(parameter["schema"].get("enum", ()))
            yield f"<tr><td><code>{parameter['name']}</code><td>{_code_spans(parameter['description'])}<td>{values}"
        yield "</table>"
    yield f"<pre tabindex=0>{escape(_curl_example(route, method, operation))}</pre>"


def _curl_example(route: Route, method: str, operation: Endpoint) -> str:
    """Return an example curl command for an endpoint, followed by its output."""
    path = re.sub("<(key|id|name)>", lambda found: _EXAMPLES[found[1]], route.path)
    path += _EXAMPLE_QUERIES.get(path, "?prefix=price" if "prefix" in operation.query else "")
    words = ["curl", *(["-X", method] if method != "GET" and operation.example_body is None else [])]
    if operation.example_body is not None:
        body = (
            operation.example_body.decode()
            if isinstance(operation.example_body, bytes)
            else json.dumps(operation.example_body)
        )
        words += [*(["-X", method] if method != "POST" else []), "-d", f"'{body}'"]
    address = f"localhost:11000{path}"
    command = " ".join([*words, f"'{address}'" if "?" in path else address])
    return (
        command
        if operation.example_response is None
        else f"{command}\n{json.dumps(operation.example_response, ensure_ascii=False)}"
    )


def _code_spans(text: str) -> str:
    return re.sub("`([^`]+)`", r"<code>\1</code>", escape(text))
