"""Invalid JSON bodies, as shells, forms, editors and libraries produce them, sent to every route that takes JSON."""

from __future__ import annotations

from typing import Any

import pytest

from tests.api.frontends import Frontend
from tests.api.http.test_contract import problem
from vaultdb import limits
from vaultdb.api.http.blueprints import cluster
from vaultdb.api.http.operations import transactions
from vaultdb.api.http.operations.writes import parse_pairs
from vaultdb.api.http.protocol.json_body import parse_members
from vaultdb.errors import BadRequest

ROUTES = {
    "/key": ('{"a": "\u00e9"}', 'a JSON object of keys and string values, such as {"price": "100.50"}'),
    "/txn": ('{"then": [{"put": "a", "value": "\u00e9"}]}', "a JSON object whose fields are compare, then, else, hold"),
    "/batch": ('{"operations": [{"put": "a", "value": "\u00e9"}]}', "a JSON object whose fields are operations"),
    "/key/n/increment": ('{"by": 2}', "a JSON object whose fields are by, min, max"),
    "/lease": ('{"ttl_ms": 5000}', "a JSON object whose fields are ttl_ms"),
    "/session": ('{"ttl_ms": 10000}', "a JSON object whose fields are ttl_ms"),
    "/cluster/members": ('{"change": "remove", "id": 3}', 'a JSON object such as {"change": "promote", "id": 5}'),
    "/cluster/leader": ('{"id": 2}', "a JSON object whose fields are id"),
}
"""For each route, a valid body and the description of the expected body in its error messages."""

OTHERS = {
    "an empty body": (b"", "it is empty"),
    "white space": (b" \r\n", "it is empty"),
    "curl -d a=b": (b"a=b", "it is a form"),
    "a form": (b"a=b&c%5B%5D=d+e", "it is a form"),
    "a form with text": (b"price=100 %", "it is a form"),
    "JSON in a form": (b'data={"a": "b"}', "it is a form"),
    "curl -F": (
        b"--x\r\nContent-Disposition: form-data\r\n\r\nb\r\n--x--\r\n",
        "it is a multipart form, as sent by curl -F",
    ),
    "curl --data-urlencode": (b"%7B%22a%22%3A%22b%22%7D", "it is percent-encoded"),
    "XML": (b'<?xml version="1.0"?><a/>', "it is XML or HTML"),
}
WITH_OTHER_QUOTES = {
    "cmd.exe": (b"'{a:b}'", 0),
    "cmd.exe, cut at a space": (b"'{a:", 0),
    "PowerShell": (b"{a: b}", 1),
    "PowerShell, with a slash in a name": (b"{order/7:1.5}", 1),
    "Python's repr": (b"{'a': 'b'}", 1),
}


@pytest.mark.parametrize("target", ROUTES)
def test_every_route_reports_what_it_received_and_what_it_expects(frontend: Frontend, target: str) -> None:
    """Promise: if the body is not JSON at all, the error says what it is and what the route expects."""
    detail = problem(frontend.request("POST", target, body=b"a=b"), 400, "bad_request")
    assert detail == f"the body is not JSON: it is a form; send {ROUTES[target][1]}"
    assert (frontend.backends.proposals, frontend.backends.admin_requests) == (0, [])


def refused(body: bytes) -> str:
    """Return the error message, without the part about the expected body. All parsers must give the same one."""
    details = []
    for read in (parse_pairs, transactions.parse_transaction, cluster.parse_changes):
        with pytest.raises(BadRequest) as raised:
            read(body)
        details.append(str(raised.value).partition("; send ")[0])
    assert len(set(details)) == 1
    return details[0]


@pytest.mark.parametrize("kind", OTHERS)
def test_the_error_describes_the_received_body(kind: str) -> None:
    body, what = OTHERS[kind]
    assert refused(body) == f"the body is not JSON: {what}"


@pytest.mark.parametrize("kind", WITH_OTHER_QUOTES)
def test_quotes_mangled_by_a_shell(kind: str) -> None:
    """Promise: if a Windows shell has changed the quotes, the error explains how to write the body there."""
    body, position = WITH_OTHER_QUOTES[kind]
    detail = refused(body)
    assert detail.startswith(f"the body is not JSON: a double quote is missing at character {position}, near ")
    assert "Windows shells remove it" in detail


@pytest.mark.parametrize("target", ROUTES)
def test_a_byte_order_mark_is_accepted(frontend: Frontend, target: str) -> None:
    """Promise: a file that Notepad or PowerShell saved as UTF-8 is read like any other."""
    assert frontend.request("POST", target, body=ROUTES[target][0].encode("utf-8-sig")).status in (200, 201)
    if "\u00e9" in ROUTES[target][0]:
        assert frontend.backends.data == {b"a": ("\u00e9".encode(), 1)}


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-16-be", "utf-32"])
def test_other_encodings_are_named(encoding: str) -> None:
    detail = refused('{"a": "b"}'.encode(encoding))
    assert detail == f"the body appears to be encoded as {encoding.upper()}; save or send it as UTF-8"


@pytest.mark.parametrize(
    ("body", "phrase"),
    [
        (b'{"a": "b"} {"a": "c"}', 'Extra data at character 11, near "{'),
        (b'{"a": "b",}', 'double quotes at character 10, near "}"'),
        (b'{"a": "b"', "at character 9, where the body ends"),
        (b'{"a": True}', 'Expecting value at character 6, near "True}"'),
        (b'{"a":\xc2\xa0"b"}', 'Expecting value at character 5, near "\\u00a0'),
        ("{\u201ca\u201d: \u201cb\u201d}".encode(), 'a typographic quotation mark is used instead of " at character 1'),
        (b"nonsense", 'Expecting value at character 0, near "nonsense"'),
        (b"{", "Expecting property name enclosed in double quotes at character 1, where the body ends"),
        (b"{ 7", 'Expecting property name enclosed in double quotes at character 2, near "7"'),
        (b'{"a" "b"}', "Expecting ':' delimiter at character 5, near"),
        (b'{"a": "b" 7}', "Expecting ',' delimiter at character 10, near \"7}\""),
    ],
)
def test_a_syntax_error_reports_its_position_and_the_text_there(body: bytes, phrase: str) -> None:
    with pytest.raises(BadRequest) as raised:
        parse_pairs(body)
    assert phrase in str(raised.value)


@pytest.mark.parametrize(
    ("target", "body", "about"),
    [
        ("/key", b'{"a": "1", "b": 2}', {"key": "b"}),
        ("/key", b'{"a": "1", "a": "2"}', {"key": "a"}),
        ("/key", b'{"a": "1", "b": "%s"}' % (b"x" * (limits.VALUE_BYTES_MAX + 1)), {"key": "b"}),
        ("/key", b'{"a": "1", "%s": "2"}' % (b"k" * 5_000), {"key": "k" * limits.KEY_BYTES_MAX}),
        ("/txn", b'{"then": [{"get": "a"}, {"put": "b", "value": 1}]}', {"operation": "then[1]", "field": "value"}),
        ("/txn", b'{"then": [{"get": "a"}, 7]}', {"operation": "then[1]"}),
        ("/txn", b'{"compare": [{"key": "a", "exist": true}]}', {"operation": "compare[0]", "field": "exist"}),
        ("/key/n/increment", b'{"max": [], "by": []}', {"field": "max"}),
        ("/txn", b'{"when": []}', {"field": "when"}),
        ("/txn", b'{"\\ud800": []}', {"field": "\ud800"}),
        ("/batch", b'{"operations": [{"get": "a"}, {"get": ""}]}', {"operation": "operations[1]"}),
        ("/cluster/members", b'{"changes": [{"change": "remove"}]}', {"operation": "changes[0]", "field": "id"}),
    ],
)
def test_error_fields_identify_the_rejected_item(
    frontend: Frontend, target: str, body: bytes, about: dict[str, Any]
) -> None:
    """Promise: the error has fields that identify the rejected item, so that programs need not parse the message."""
    reply = frontend.request("POST", target, body=body)
    problem(reply, *((413, "too_large") if len(body) > limits.KEY_BYTES_MAX else (400, "bad_request")))
    known = ("type", "title", "status", "detail", "code", "outcome")
    assert {name: result for name, result in reply.json.items() if name not in known} == about


def test_a_long_number_before_an_error_is_not_an_internal_error() -> None:
    """Planted bug: invalid JSON is handled when a body is first parsed, but not when it is parsed again because a
    number has thousands of digits.
    """
    with pytest.raises(BadRequest):
        parse_members(b'{"id": ' + b"7" * 5_000 + b' "change": 1}', "a JSON object")
