"""Unusual and damaged input for the decoders of parts, summaries, retention rules and format versions."""

from __future__ import annotations

import pytest

from vaultdb.errors import CorruptData
from vaultdb.kv.encoding import pages, parts, retention, rows
from vaultdb.versions import FIRST, NEWEST


@pytest.mark.parametrize(
    "part",
    [
        parts.marked_string(b"\xff"),
        parts.marked_string(b"v")._replace(ttl_ms=5),
        parts.Part("zset", 0, False, {parts.ELEMENTS: [[b"a", float("-inf")], [b"b", float("inf")]]}),
        parts.Part("stream", 1, True, {parts.GROUPS: [[b"group", b"1-0", None]]}),
    ],
)
def test_a_part_round_trips(part: parts.Part) -> None:
    assert parts.parse(part.packed()) == part


@pytest.mark.parametrize(
    ("kind", "fields", "message"),
    [
        (b"hash", b'"elements":["ab"]', "not an array of 2"),
        (b"hash", b'"elements":[["a"]]', "not an array of 2"),
        (b"string", b'"elements":["a","b"]', "one part with one element"),
        (b"string", b'"value":"a","more":true', "one part with one element"),
        (b"list", b'"elements":["a"],"more":true,"ttl_ms":1', "only the last part"),
    ],
)
def test_a_malformed_part_is_refused(kind: bytes, fields: bytes, message: str) -> None:
    with pytest.raises(ValueError, match=message):
        parts.parse(b'{"vaultdb_type":"%b",%b}' % (kind, fields))


@pytest.mark.parametrize("rest", [b"", b"}", b',"type":"set","length":null}', b',"type":"set","length":1e999}'])
def test_a_value_that_only_begins_like_a_summary_is_not_one(rest: bytes) -> None:
    assert pages.parse_summary(pages.MARKER + rest) is None


@pytest.mark.parametrize("decode", [retention.decode_rules, rows.parse_formats])
@pytest.mark.parametrize("stored", [b"{", b"7", b'[["secret",0,0]]'])
def test_a_damaged_record_is_reported_without_its_content(decode, stored: bytes) -> None:
    with pytest.raises(CorruptData, match="damaged") as raised:
        decode(stored)
    assert "secret" not in str(raised.value)


@pytest.mark.parametrize("in_use", [FIRST, NEWEST])
def test_the_format_versions_round_trip(in_use) -> None:
    assert rows.parse_formats(rows.formats(in_use)) == in_use
