"""Fuzzes the api's parsers of JSON bodies, and compares them with the standard library's."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any
from unittest import mock

from tests.fuzzing.target import target
from vaultdb.api.http.blueprints import cluster
from vaultdb.api.http.operations import batches, transactions
from vaultdb.api.http.operations.writes import parse_pairs
from vaultdb.api.http.protocol import json_body
from vaultdb.api.model.token_requests import RoleSpec, TokenSpec, parse
from vaultdb.errors import Rejected
from vaultdb.kv.commands import Txn
from vaultdb.kv.encoding import hashes
from vaultdb.kv.validation import is_valid_command
from vaultdb.versions import NEWEST
from vaultdb.wire.codec import pack, unpack

_WORDS = (
    *(b"{", b"}", b"[", b"]", b":", b",", b'"', b"\\", b"\\ud800", b"\\u00e9", b"\xef\xbb\xbf", b"\xc3\xa9", b"null"),
    *(
        b"true",
        b"1e5",
        b"-0",
        b"9223372036854775808",
        b"NaN",
        b'"a"',
        b'"put":',
        b'"value":',
        b'"ttl_ms":',
        b'"lease":',
    ),
    *(b'"value_base64":', b'"AA=="', b'{"get":"a"},'),
)


class _Members(list[tuple[str, Any]]):
    """A JSON object as a list of pairs, which preserves duplicate names."""


def _read(body: bytes) -> Any:
    """Parse `body` with the standard library. Raises ValueError or RecursionError."""
    return json.loads(body.removeprefix(b"\xef\xbb\xbf").decode(), object_pairs_hook=_Members)


@target([b'{"price": "100.50"}', '\ufeff { "é" : "\\u00e9\\n" ,\t"b":"" }\n'.encode()], _WORDS, weight=2)
def json_of_pairs(body: bytes) -> None:
    """POST /key: taken is what is a JSON object of different strings, and read as by everybody; else Rejected."""
    try:
        document = _read(body)
        expected = {name.encode(): value.encode() for name, value in document} if type(document) is _Members else {}
        is_taken = 0 < len(expected) == len(document)
    except (ValueError, TypeError, AttributeError, RecursionError):
        is_taken = False
    try:
        pairs = parse_pairs(body)
    except Rejected:
        assert not is_taken
    else:
        assert is_taken
        assert dict(pairs) == expected


_TXN = (
    b'{"compare": [{"key": "a", "revision": 7, "relation": "<"}, {"key": "b", "value": "x"}], "then": [{"put": "a",'
    b' "value": "1", "ttl_ms": 5}, {"increment": "n", "by": 2, "max": 9}], "else": [{"get": "a"}, {"delete": "b"}]}'
)
_BATCH = b'{"operations": [{"get": "a"}, {"put": "b", "value_base64": "AA==", "if_revision": 0, "lease": "1f"}]}'
_PLAIN = (b'{"operations": [{"get": "a"}, {"get": "b"}]}', b'{"operations": [{"put": "a", "value": "1"}]}')


def _outcome(read: Callable[[bytes], Any], body: bytes) -> Any:
    try:
        return read(body)
    except Rejected as error:
        return type(error), str(error)


def _items_of(body: bytes) -> Any:
    return batches.parse_items(body)


@target([_TXN, _BATCH, *_PLAIN], _WORDS, weight=3)
def json_of_operations(body: bytes) -> None:
    """POST /txn and /batch: the quick way of plain batches and the careful one have the same outcome, a refusal or what
    replicas take; and nothing is taken that the standard library refuses.
    """
    for read in (transactions.parse_transaction, _items_of):
        quick = _outcome(read, body)
        with mock.patch.object(batches, "_plain", return_value=None):
            assert _outcome(read, body) == quick
        if isinstance(quick, list | Txn):
            _read(body)
            commands = [item[3] for item in quick if item[3]] if read is _items_of else [quick]
            assert all(is_valid_command(unpack(pack(command)), NEWEST.commands) for command in commands)


_CHANGES = (
    b'{"changes": [{"change": "add", "name": "node5", "host": "db5", "http_port": 11005, "peer_port": 12005,'
    b' "native_port": 13005}, {"change": "remove", "id": 3}]}',
    b'{"change": "promote", "id": 5}',
    b'{"id": 2}',
)


@target([*_CHANGES, b'{"name": "desk7", "read": ["prices/"], "may": ["metrics"], "ttl_ms": 5}'], _WORDS)
def json_of_orders(body: bytes) -> None:
    """POST /cluster/…, and /auth/…: a document, or Rejected."""
    _outcome(cluster.parse_changes, body)
    _outcome(lambda body: json_body.parse(cluster.NewLeader, body), body)
    _outcome(lambda body: parse(TokenSpec, body), body)
    _outcome(lambda body: parse(RoleSpec, body), body)


@target([b'{"bid":"100.25","ask":"100.50"}', b'{"a":"\\udcff"}'], _WORDS)
def json_of_hashes(value: bytes) -> None:
    """A hash of Redis's commands: the fields of a value are those that it is written with again, or there is none."""
    fields = hashes.decode_hash(value)
    if fields is not None:
        assert hashes.decode_hash(hashes.encode_hash(fields)) == fields
