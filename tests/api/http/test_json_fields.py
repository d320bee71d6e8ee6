"""The parser for all JSON bodies is fuzzed against the standard library's, and tested with hostile input."""

from __future__ import annotations

import json
from collections.abc import Callable
from functools import partial
from typing import Annotated, Any

import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from typing_extensions import TypedDict

from vaultdb import limits
from vaultdb.api.http.operations import batches, transactions
from vaultdb.api.http.operations.writes import parse_pairs
from vaultdb.api.http.protocol import json_body
from vaultdb.api.model import operations
from vaultdb.errors import BadRequest, Rejected, TooLarge


@json_body.model()
class Item(TypedDict, total=False):
    s: str
    u: json_body.Text
    i: json_body.Integer
    b: bool
    x: json_body.Base64


@json_body.model()
class Document(Item, total=False):
    a: Annotated[list[Item], json_body.items("a", partial(json_body.validate, Item))]
    c: Annotated[list[Item], json_body.items("c", partial(json_body.validate, Item))]


fields = st.fixed_dictionaries(
    {},
    optional={
        "s": st.text(),
        "u": st.text(st.characters(codec="utf-8")),
        "i": st.integers(-(2**63), 2**63 - 1),
        "b": st.booleans(),
    },
)
SPACES = st.text(" \t\n\r", max_size=3)


def parsed(text: str) -> dict[str, Any]:
    return json_body.parse(Document, text.encode(errors="surrogatepass"), 5)


def spaced(value: Any, draw: Callable[[], str]) -> str:
    """Return `value` as JSON, with random whitespace wherever it is allowed."""
    if isinstance(value, dict):
        members = (f"{draw()}{json.dumps(k)}{draw()}:{draw()}{spaced(v, draw)}{draw()}" for k, v in value.items())
        return "{" + (",".join(members) or draw()) + "}"
    if isinstance(value, list):
        return "[" + (",".join(draw() + spaced(item, draw) + draw() for item in value) or draw()) + "]"
    return json.dumps(value)


@given(fields, st.lists(fields, max_size=5), st.data())
def test_it_reads_what_the_standard_library_reads(plain: dict[str, Any], items: Any, data: st.DataObject) -> None:
    """Promise: every document with known fields is parsed as `json.loads` parses it, whatever its whitespace."""
    document = {**plain, "a": items}
    text = spaced(document, lambda: data.draw(SPACES))
    expected = json.loads(text)
    for found in (expected, *expected["a"]):
        if "u" in found:
            found["u"] = found["u"].encode()
    assert parsed(text) == expected


@given(fields, st.data())
def test_what_the_standard_library_refuses_is_refused(document: dict[str, Any], data: st.DataObject) -> None:
    """Promise: after one character is changed, removed or added, the parser accepts the text only if `json.loads`
    does.
    """
    text = json.dumps({**document, "a": [document]})
    at = data.draw(st.integers(0, len(text)))
    mutated = text[:at] + data.draw(st.sampled_from(list('{}[]",:\\ 0x-.'))) + text[at + data.draw(st.integers(0, 1)) :]
    try:
        found = parsed(mutated)
    except BadRequest:
        return
    assert len(found) <= len(json.loads(mutated))


@pytest.mark.parametrize("number", ["-9223372036854775808", "9223372036854775807", "0", "-0", "10"])
def test_integers(number: str) -> None:
    assert parsed(f'{{"i": {number}}}') == {"i": int(number)}


@pytest.mark.parametrize(
    "number",
    ["9223372036854775808", "-9223372036854775809", "1.0", "1e1", "01", "+1", "0x1", "--1", "1_0", "٣", "9" * 5000],
)
def test_other_numbers(number: str) -> None:
    with pytest.raises(BadRequest):
        parsed(f'{{"i": {number}}}')


@pytest.mark.parametrize("text", ["AAA", "AA==A", "A A=", "AA\n==", "_w==", "é"])
def test_base64_is_strict(text: str) -> None:
    with pytest.raises(BadRequest, match="base64"):
        parsed(json.dumps({"x": text}))
    assert parsed('{"x": "/w=="}') == {"x": b"\xff"}


def test_items_of_all_arrays_are_counted_together() -> None:
    """Promise: the limit applies to the items of all arrays together. Catches: a separate limit for each array."""
    assert len(parsed('{"a": [{}, {}], "c": [{}, {}, {}]}')) == 2
    with pytest.raises(TooLarge, match="limit of 5"):
        parsed('{"a": [{}, {}, {}], "c": [{}, {}, {}]}')


texts = st.text(max_size=8)
objects = st.lists(st.tuples(texts, texts), max_size=4).map(
    lambda pairs: "{" + ", ".join(f"{json.dumps(key)} :\t{json.dumps(value)}" for key, value in pairs) + " }\n"
)
tokens = st.lists(
    st.sampled_from([*'{}[]:,"\\ \n', '"a"', '"b":', '"c": "d"', "1", "-", "null", "\\u00", "\\n", "\u00a0", "\x00"]),
    max_size=12,
).map("".join)


@given(st.one_of(objects, tokens, tokens.map(lambda inside: "{" + inside + "}"), st.text(max_size=20)))
@example('{"a": "1",}')
@example('{"a": "1"}}')
@example('{"a": "\t"}')
@example("{ }")
def test_keys_and_values_match_those_of_the_json(text: str) -> None:
    """Promise: a JSON object with unique keys and string values is parsed as any JSON parser would parse it. Everything
    else is rejected.
    """
    try:
        members = json.loads(text, object_pairs_hook=tuple)
    except ValueError:
        members = None
    is_flat = type(members) is tuple and all(isinstance(value, str) for _, value in members)
    is_taken = is_flat and 0 < len(members) == len(dict(members))
    try:
        found = parse_pairs(text.encode())
    except BadRequest:
        assert not is_taken
    else:
        assert is_taken
        assert found == [(key.encode(), value.encode()) for key, value in members]


MANY = 8_000_000
LARGEST = {
    "/txn": (transactions.parse_transaction, limits.COMMAND_OPERATIONS_MAX),
    "/batch": (batches.parse_items, limits.BATCH_OPERATIONS_MAX),
    "/key": (parse_pairs, limits.COMMAND_OPERATIONS_MAX),
}


@pytest.mark.long
@pytest.mark.parametrize("target", LARGEST)
@pytest.mark.parametrize(
    ("head", "item"),
    [
        (b'{"then":[', b'{"get":"a"},'),
        (b'{"then":[', b"{},"),
        (b'{"then":[', b"1,"),
        (b'{"then":[', b'"a",'),
        (b'{"then":[', b'"\\\\",'),
        (b"{", b'"a":"b",'),
        (b"{", b'"a":[],'),
    ],
)
def test_a_grossly_oversized_body_is_not_parsed(
    monkeypatch: pytest.MonkeyPatch, target: str, head: bytes, item: bytes
) -> None:
    """Promise: an 8 MB body with too many items blocks the event loop no longer than the largest valid body. The cost
    is measured in strings scanned. Catches: parsing the whole body before counting its items.
    """
    read, operations_max = LARGEST[target]
    scanned = 0
    scan = json_body.scan_string

    def counted(text: str, position: int) -> tuple[str, int]:
        nonlocal scanned
        scanned += 1
        return scan(text, position)

    monkeypatch.setattr(json_body, "scan_string", counted)
    monkeypatch.setattr(json_body, "_read", lambda _: pytest.fail("the whole body was read"))
    with pytest.raises(TooLarge, match=f"limit of {operations_max} operations"):
        read(head + item * (MANY // len(item)))
    assert scanned <= 16 * operations_max


@pytest.mark.parametrize("item", [b"[", b'{"then":', b'{"a":['])
@pytest.mark.parametrize("size_bytes", [100_000, MANY])
def test_a_body_that_is_far_too_deep_is_refused(item: bytes, size_bytes: int) -> None:
    with pytest.raises(Rejected, match=r"nested too deeply|limit of 10000 operations"):
        transactions.parse_transaction(item * (size_bytes // len(item)))


@pytest.mark.parametrize("read", [parse_pairs, transactions.parse_transaction, batches.parse_items])
def test_many_nested_arrays_are_refused_without_being_built(read, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(json_body, "_read", lambda _: pytest.fail("the whole body was read"))
    with pytest.raises(Rejected, match="nested too deeply"):
        read(b'{"then":[%b]}' % b",".join([b"[" * 100 + b"]" * 100] * 2_000))


def test_brackets_in_strings_are_not_nesting() -> None:
    assert parse_pairs(b'{"a": "%b"}' % (b"[{" * 200_000)) == [(b"a", b"[{" * 200_000)]


@pytest.mark.long
def test_the_largest_legal_bodies_are_read() -> None:
    """Catches: the preliminary count of items rejects a valid body."""
    put = {"put": "k" * 20, "value": 'a "quoted", value' * 20, "lease": "1f"}
    body = json.dumps({"then": [put] * limits.COMMAND_OPERATIONS_MAX}).encode()
    assert len(body) > json_body.UNCOUNTED_CHARACTERS_MAX
    assert len(transactions.parse_transaction(body).then) == limits.COMMAND_OPERATIONS_MAX
    conditional = {**put, "if_revision": 7}
    items = batches.parse_items(json.dumps({"operations": [conditional] * limits.BATCH_OPERATIONS_MAX}).encode())
    assert len(items) == limits.BATCH_OPERATIONS_MAX
    pairs = {f"key{number}": "," * 100 for number in range(limits.COMMAND_OPERATIONS_MAX)}
    assert len(parse_pairs(json.dumps(pairs).encode())) == limits.COMMAND_OPERATIONS_MAX
    with pytest.raises(TooLarge, match="limit of 10000 operations"):
        parse_pairs(json.dumps({**pairs, "one more": ""}).encode())


def test_leases_are_shown_as_they_are_read() -> None:
    for lease in (1, 0xABC, 2**63 - 1):
        assert operations.parse_lease(operations.format_lease(lease)) == lease
