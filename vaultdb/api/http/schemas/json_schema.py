"""Building blocks for JSON Schema, in the dialect of OpenAPI 3.1."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

Schema = dict[str, Any]

TEXT: Schema = {"type": "string"}
BASE64: Schema = {"type": "string", "contentEncoding": "base64"}
BOOLEAN: Schema = {"type": "boolean"}
NUMBER: Schema = {"type": "number"}
INTEGER: Schema = {"type": "integer", "format": "int64"}
COUNT: Schema = INTEGER | {"minimum": 0}


def described(description: str, schema: Schema) -> Schema:
    return {**schema, "description": description}


def ref(name: str) -> Schema:
    return {"$ref": f"#/components/schemas/{name}"}


def enum(*values: str) -> Schema:
    return {"type": "string", "enum": list(values)}


def between(lowest: int, highest: int) -> Schema:
    return INTEGER | {"minimum": lowest, "maximum": highest}


def array(items: Schema) -> Schema:
    return {"type": "array", "items": items}


def mapping(values: Schema) -> Schema:
    """Return the schema of an object whose fields have arbitrary names, and all have the schema `values`."""
    return {"type": "object", "additionalProperties": values}


def any_of(*schemas: Schema) -> Schema:
    return {"anyOf": list(schemas)}


def one_of(*schemas: Schema) -> Schema:
    return {"oneOf": list(schemas)}


def nullable(schema: Schema) -> Schema:
    if "type" in schema and "enum" not in schema:
        return {**schema, "type": [schema["type"], "null"]}
    return any_of(schema, {"type": "null"})


def record(fields: Mapping[str, Schema]) -> Schema:
    """Return the schema of a JSON object in a response. A field whose name ends in `?` is optional. Fields that are not
    listed are allowed, so that a generated client also works with later releases.
    """
    return {
        "type": "object",
        "properties": {name.removesuffix("?"): schema for name, schema in fields.items()},
        "required": [name for name in fields if not name.endswith("?")],
    }


def closed(fields: Mapping[str, Schema]) -> Schema:
    """Return the schema of a JSON object in a request, which may have only the listed fields. A field whose name ends
    in `?` is optional.
    """
    return record(fields) | {"additionalProperties": False}


def each(names: str, schema: Schema) -> dict[str, Schema]:
    """Return a dict that gives the same schema to each of the space-separated field names in `names`."""
    return dict.fromkeys(names.split(), schema)
