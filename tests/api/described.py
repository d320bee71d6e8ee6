"""Checks requests and responses against /openapi.json. Unlike a client, it accepts nothing undescribed."""

from __future__ import annotations

import http.client
import json
from collections.abc import Iterator, Mapping
from contextlib import closing
from itertools import islice
from typing import Any
from urllib.parse import parse_qsl

import jsonschema_rs

from bench.harness.cluster import LocalCluster
from tests.processes import PATIENCE_S
from vaultdb.api.http.app import default_app
from vaultdb.api.http.openapi import JSON, document
from vaultdb.net import tokens

ROUTES = list(default_app().routes.values())
DOCUMENT = document(ROUTES)
ARCHIVER_REPORT = {
    "owner": "vault0-5d1f2a9c",
    "timeline": "20261220T103159Z-9c3be1f0",
    "index": 5000,
    "lag_ms": 800,
    **dict.fromkeys(("active_since_ms", "base_ms", "check_ms"), 1_700_000_000_000),
    "base_interval_ms": 21_600_000,
    "check_interval_ms": 14_400_000,
    "gap_ms": 0,
    **dict.fromkeys(("log_fault", "base_fault", "check_fault")),
}
_EVENTS = 10
_OF_HTTP = {"accept", "authorization", "connection", "content-length", "content-type", "date", "transfer-encoding"}


def resolved(item: Any) -> Any:
    """Return the target of a reference, or the item itself if it is not a reference."""
    if "$ref" not in item:
        return item
    _, _, section, name = item["$ref"].split("/")
    return DOCUMENT["components"][section][name]


def _strict(schema: Any) -> Any:
    """Return the schema with its references resolved, and with additional properties forbidden in every object."""
    if isinstance(schema, list):
        return [_strict(part) for part in schema]
    if not isinstance(schema, dict):
        return schema
    strict = {name: _strict(part) for name, part in resolved(schema).items()}
    return {"additionalProperties": False, **strict} if "properties" in strict else strict


def check(value: Any, schema: Any) -> None:
    errors = [str(error) for error in jsonschema_rs.Draft202012Validator(_strict(schema)).iter_errors(value)]
    assert not errors, "\n".join(errors)


def _check_texts(given: Mapping[str, str], described: Mapping[str, Any]) -> None:
    """Check headers or parameters, whose numbers are sent as text."""
    schemas = {name.lower(): resolved(one)["schema"] for name, one in described.items()}
    for name, text in given.items():
        if name.lower() not in _OF_HTTP:
            assert name.lower() in schemas, f"{name} is not described"
            schema = schemas[name.lower()]
            check(int(text) if schema["type"] == "integer" else text, schema)


class SchemaCheckedNode:
    """Call it to send a request to the first node. It returns the JSON of the response, or the items of a stream."""

    def __init__(self, cluster: LocalCluster, token: str) -> None:
        self.cluster, self.token = cluster, token
        self._login = tokens.headers(token)
        self.succeeded: set[tuple[str, str]] = set()
        """The paths and methods of the operations that have succeeded."""
        self.headers_seen: set[str] = set()

    def __call__(
        self, request: str, body: Any = None, headers: Mapping[str, str] | None = None, *, status: int = 200
    ) -> Any:
        """`request` is a method and a target. `body` is sent as JSON, unless it is bytes."""
        method, target = request.split()
        path, _, query = target.partition("?")
        endpoint, _ = default_app().url_map.bind("").match(path, method)
        path = default_app().routes[endpoint].openapi_path
        operation = DOCUMENT["paths"][path][method.lower()]
        parameters = {one["name"]: one for one in map(resolved, operation["parameters"])}
        _check_texts({**dict(parse_qsl(query)), **(headers or {})}, parameters)
        if isinstance(body, dict):
            check(body, operation["requestBody"]["content"][JSON]["schema"])
            body = json.dumps(body).encode()
        with closing(http.client.HTTPConnection(self.cluster.host, self.cluster.base_port, PATIENCE_S)) as connection:
            connection.request(method, target, body, {**self._login, **(headers or {})})
            response = connection.getresponse()
            assert response.status == status, (request, response.status, response.read())
            if status < 300:
                self.succeeded.add((path, method.lower()))
            return self._checked(response, resolved(operation["responses"][str(status) if status < 400 else "default"]))

    def _checked(self, response: http.client.HTTPResponse, described: Any) -> Any:
        _check_texts(dict(response.getheaders()), described["headers"])
        self.headers_seen |= {name for name in described["headers"] if name in response.headers}
        if "content" not in described:
            assert response.read() == b""
            return None
        media_type = response.headers.get_content_type()
        content = described["content"][media_type]
        if "x-itemSchema" in content:
            items = list(_events(response) if media_type == "text/event-stream" else map(json.loads, response))
            check(items, {"type": "array", "items": content["x-itemSchema"]})
            return items
        if not media_type.endswith("json"):
            return response.read()
        found = json.load(response)
        check(found, content["schema"])
        return found


def _events(response: http.client.HTTPResponse) -> Iterator[Any]:
    """Return the data of a watch's first `_EVENTS` events. The test must have made enough changes."""
    return islice((json.loads(line[6:]) for line in response if line.startswith(b"data: ")), _EVENTS)
