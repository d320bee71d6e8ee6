"""Generates the OpenAPI 3.1 document from the application's views and their models."""

from __future__ import annotations

import re
from collections.abc import Collection
from typing import Any, NamedTuple

import flask
from pydantic import TypeAdapter
from pydantic.json_schema import GenerateJsonSchema, JsonSchemaMode
from pydantic_core import core_schema
from werkzeug.routing import Rule

from vaultdb import __version__
from vaultdb.api.http.access import ANY_TOKEN, KEYS, PUBLIC, PURGE, WRITE, rights_of
from vaultdb.api.http.models import headers, replies
from vaultdb.api.http.models.queries import FormatQuery
from vaultdb.api.http.signature import Signature

Schema = dict[str, Any]

ROUTES_KEY = "vaultdb.routes"
"""The key of the API's own routes in the application's `extensions`."""
JSON, RAW = "application/json", "application/octet-stream"
_TEXT, _BYTES = {"type": "string"}, {"type": "string", "format": "binary"}
_PATH_VARIABLES = {
    "key": "The percent-encoded key. It may contain slashes.",
    "id": "The id of the lease, session or member.",
    "name": "The name of the token or role.",
}
_ACCESS = {
    PUBLIC: "no token",
    ANY_TOKEN: "any token",
    KEYS: "rights to the keys",
    PURGE: "`--purge`",
    WRITE: "a token that can write",
}


class Route(NamedTuple):
    method: str
    path: str
    """The pattern of the path, such as "/key/<key>"."""
    rights: tuple[str, ...]
    signature: Signature

    @property
    def access(self) -> str:
        return " or ".join(_ACCESS.get(right, f"`--may {right}`") for right in self.rights)

    @property
    def openapi_path(self) -> str:
        return self.path.replace("<", "{").replace(">", "}")

    @property
    def operation_id(self) -> str:
        return re.sub(r"\W+", "_", self.method.lower() + self.path).strip("_")


def path_of(rule: Rule) -> str:
    return rule.rule.replace("<key:key>", "<key>")


def routes_of(app: flask.Flask) -> dict[str, Route]:
    """Return the routes by endpoint. Each view must have one rule and one method."""
    routes = {}
    for endpoint, view in app.view_functions.items():
        (rule,) = app.url_map.iter_rules(endpoint)
        (method,) = set(rule.methods or ()) - {"HEAD", "OPTIONS"}
        routes[endpoint] = Route(method, path_of(rule), rights_of(view, method), Signature(view))
    return routes


class _Generator(GenerateJsonSchema):
    """Omits the titles and defaults of fields. Client generators would make a field with a default mandatory."""

    def field_title_should_be_set(self, schema: object) -> bool:  # noqa: ARG002
        return False

    def default_schema(self, schema: core_schema.WithDefaultSchema) -> Schema:
        return self.generate_inner(schema["schema"])

    def int_schema(self, schema: core_schema.IntSchema) -> Schema:
        return {**super().int_schema(schema), "format": "int64"}


class _QueryGenerator(_Generator):
    def nullable_schema(self, schema: core_schema.NullableSchema) -> Schema:
        """A parameter can be left out, but it cannot be null."""
        return self.generate_inner(schema["schema"])


def document(routes: Collection[Route]) -> Schema:
    modes: dict[Any, JsonSchemaMode] = {replies.Problem: "serialization", replies.Queued: "serialization"}
    for signature in (route.signature for route in routes):
        modes[signature.reply.model] = modes[signature.reply.item] = "serialization"
        modes[signature.body.model] = "validation"
    found, definitions = TypeAdapter.json_schemas(
        [(model, mode, TypeAdapter(model)) for model, mode in modes.items()],
        ref_template="#/components/schemas/{model}",
        schema_generator=_Generator,
    )
    schemas = {model: schema for (model, _), schema in found.items()}
    paths: dict[str, Schema] = {}
    for route in routes:
        paths.setdefault(route.openapi_path, {})[route.method.lower()] = _operation(route, schemas)
    problem = {"application/problem+json": {"schema": schemas[replies.Problem]}}
    return {
        "openapi": "3.1.0",
        "info": {"title": "VaultDB", "version": __version__, "description": "You can send any request to any node."},
        "paths": paths,
        "components": {
            "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}},
            "schemas": definitions["$defs"],
            "parameters": {
                name: {"name": name, "in": "header", "schema": schema, "description": description}
                for name, (schema, description) in headers.REQUEST_HEADERS.items()
            },
            "headers": {
                name: {"schema": schema, "description": description}
                for name, (schema, description) in headers.RESPONSE_HEADERS.items()
            },
            "responses": {"Error": _response("The request failed.", headers.ERROR, problem)},
        },
    }


def _operation(route: Route, schemas: dict[Any, Schema]) -> Schema:
    signature, body = route.signature, route.signature.body
    query = signature.query.model_json_schema(schema_generator=_QueryGenerator)
    parameters: list[Schema] = [
        {"name": name, "in": "path", "required": True, "description": _PATH_VARIABLES.get(name, ""), "schema": _TEXT}
        for name in re.findall(r"<(\w+)>", route.path)
    ]
    if signature.reply.model is not None:
        query["properties"] |= FormatQuery.model_json_schema(schema_generator=_QueryGenerator)["properties"]
    for name, schema in query["properties"].items():
        is_required, text = name in query.get("required", ()), schema.pop("description")
        parameters.append({"name": name, "in": "query", "required": is_required, "description": text, "schema": schema})
    parameters += [{"$ref": f"#/components/parameters/{name}"} for name in (*signature.headers.NAMES, "X-Request-Id")]
    operation: Schema = {
        "summary": signature.summary,
        "description": f"On a cluster that uses tokens, this requires {route.access}.",
        "operationId": route.operation_id,
        "parameters": parameters,
        "responses": _responses(signature, schemas),
        "security": [] if PUBLIC in route.rights else [{"token": []}, {}],
    }
    if body.model is bytes:
        operation["requestBody"] = {"content": {RAW: {"schema": _BYTES}}}
    elif body.model is not None:
        content = {JSON: {"schema": schemas[body.model]}}
        operation["requestBody"] = {"required": not body.is_optional, "content": content}
    return operation


def _responses(signature: Signature, schemas: dict[Any, Schema]) -> Schema:
    reply = signature.reply
    content: Schema = {} if reply.model is None else {JSON: {"schema": schemas[reply.model]}}
    if reply.item is not None:  # OpenAPI 3.1 has no field for the items of a stream.
        content[reply.media_type] = {"schema": _TEXT, "x-itemSchema": schemas[reply.item]}
    elif reply.media_type:
        content[reply.media_type] = {"schema": _TEXT if reply.media_type.startswith("text/") else _BYTES}
    replayed = ("Idempotent-Replayed",) if issubclass(signature.headers, headers.WriteHeaders) else ()
    responses = {str(reply.status): _response("The request succeeded.", reply.headers + replayed, content)}
    if "ack" in signature.query.model_fields:
        queued = {JSON: {"schema": schemas[replies.Queued]}}
        responses["202"] = _response("The write is queued, but not committed yet.", ("Vaultdb-Ack",), queued)
    if signature.headers is headers.WatchHeaders:
        responses["204"] = _response("The watch has ended with `compacted`, and cannot be resumed.", ())
    if signature.headers is headers.ReadHeaders:
        responses["304"] = _response("The key still has the revision in If-None-Match.", reply.headers)
    return responses | {"default": {"$ref": "#/components/responses/Error"}}


def _response(description: str, names: tuple[str, ...], content: Schema | None = None) -> Schema:
    names = (*names, "Cache-Control", "Vaultdb-Api", "X-Request-Id")
    described = {name: {"$ref": f"#/components/headers/{name}"} for name in names}
    return {"description": description, "headers": described, **({"content": content} if content else {})}
