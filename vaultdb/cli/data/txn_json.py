"""Transactions in the JSON of POST /txn (docs/writes.md), and their outcomes as it answers."""

from __future__ import annotations

import json
from base64 import b64decode
from collections.abc import Callable
from typing import Any

import click

from vaultdb.cli import output
from vaultdb.cli.data.txn_text import ParsedTxn, make_comparison
from vaultdb.client._core.requests import Comparison, Delete, Increment, Operation
from vaultdb.client.expressions import Key
from vaultdb.client.values import Entry, Outcome
from vaultdb.errors import VaultError

Fields = dict[str, Any]

_VALUES = ("value", "value_base64")
_COMPARED = ("revision", *_VALUES, "number", "exists")
_FIELDS = {
    "put": (*_VALUES, "ttl_ms", "lease"),
    "delete": (),
    "get": (),
    "increment": ("by", "min", "max"),
}
_TYPES: dict[str, tuple[type, ...]] = {
    **dict.fromkeys(("revision", "ttl_ms", "by", "min", "max"), (int,)),
    "number": (int, str),
    "exists": (bool,),
}
"""All others are text."""


def parse(text: str) -> ParsedTxn:
    """Raises UsageError, which names the place."""
    try:
        document = json.loads(text)
    except ValueError as error:
        raise click.UsageError(f"the transaction is not valid JSON: {error}") from error
    _check(document, "the transaction", "compare", "then", "else")
    return ParsedTxn(
        _each(document, "compare", _comparison), _each(document, "then", _action), _each(document, "else", _action)
    )


def _each(document: Fields, name: str, read: Callable[[Fields], Any]) -> list[Any]:
    listed = document.get(name, [])
    if not isinstance(listed, list):
        raise click.UsageError(f"{name} is not a list")
    found = []
    for number, fields in enumerate(listed):
        try:
            found.append(read(fields))
        except (VaultError, ValueError, click.UsageError) as error:
            reason = error.message if isinstance(error, click.UsageError) else error
            raise click.UsageError(f"{name}[{number}]: {reason}") from error
    return found


def _check(fields: Any, what: str, *known: str) -> None:
    if not isinstance(fields, dict):
        raise click.UsageError(f"{what} is not an object")
    for name, value in fields.items():
        if name not in known:
            raise click.UsageError(f"{what} has the unknown field {name!r}; possible are {', '.join(known)}")
        if what != "the transaction" and type(value) not in _TYPES.get(name, (str,)):
            raise click.UsageError(f"{name} is {json.dumps(value)}, which has the wrong type")


def _one_of(fields: Fields, names: tuple[str, ...]) -> str:
    given = [name for name in names if name in fields]
    if len(given) != 1:
        raise click.UsageError(f"exactly one of {', '.join(names)} is required")
    return given[0]


def _value(fields: Fields) -> bytes:
    name = _one_of(fields, _VALUES)
    value: str = fields[name]
    return value.encode() if name == "value" else b64decode(value, validate=True)


def _comparison(fields: Fields) -> Comparison:
    _check(fields, "a comparison", "key", "relation", *_COMPARED)
    what, key = _one_of(fields, _COMPARED), fields.get("key", "")
    relation = fields.get("relation", "=")
    if what == "exists":
        if relation != "=":
            raise click.UsageError("exists allows only the relation =")
        return Key(key).exists if fields[what] else Key(key).missing
    if what == "revision":
        return make_comparison(key, what, relation, fields[what])
    if what == "number":
        return make_comparison(key, what, relation, str(fields[what]))
    return make_comparison(key, "value", relation, _value(fields))


def _action(fields: Fields) -> Operation:
    what = _one_of(fields, tuple(_FIELDS)) if isinstance(fields, dict) else "put"
    _check(fields, f"a {what}", what, *_FIELDS[what])
    key = Key(fields[what])
    if what == "put":
        ttl_ms = fields.get("ttl_ms")
        return key.put(_value(fields), ttl_s=None if ttl_ms is None else ttl_ms / 1000, lease=fields.get("lease"))
    if what == "increment":
        return key.increment(fields.get("by", 1), min=fields.get("min"), max=fields.get("max"))
    return key.delete() if what == "delete" else key.get()


def document(done: list[Operation], outcome: Outcome) -> Fields:
    """`done`: the operations that were carried out."""
    results = [_result(*one, outcome.revision) for one in zip(done, outcome.results, strict=True)]
    return {"revision": outcome.revision, "succeeded": outcome.succeeded, "results": results}


def _result(action: Operation, result: Any, revision: int) -> Fields:
    if isinstance(result, Entry):
        found = output.document(result.key, result.value, revision=result.revision)
        return found if result.value is not None else {"key": result.key, "value": None, "revision": 0}
    if isinstance(action, Delete):
        return {"key": action.key, "deleted": int(result)}
    if isinstance(action, Increment):
        return {"key": action.key, "value": result, "revision": revision}
    return {"key": action.key, "revision": result}
