"""A hash is stored as valid JSON, whatever bytes its fields contain."""

from __future__ import annotations

import json

from hypothesis import given
from hypothesis import strategies as st

from vaultdb.kv.encoding.hashes import decode_hash, encode_hash


@given(fields=st.dictionaries(st.binary(max_size=6), st.binary(max_size=6), min_size=1))
def test_every_field_comes_back(fields: dict[bytes, bytes]) -> None:
    value = encode_hash(fields)
    found = decode_hash(value)
    assert found == fields
    assert list(found or ()) == list(fields)
    assert len(json.loads(value.decode())) == len(fields)


def test_the_stored_format_is_stable() -> None:
    """The stored format of a hash must not change."""
    assert encode_hash({b"bid": b"1", "é".encode(): b'"\n\xff'}) == '{"bid":"1","é":"\\"\\n\\udcff"}'.encode()


def test_other_values_are_not_taken_for_hashes() -> None:
    deep = b'{"a":' * 9_999 + b'"}'
    for value in (b"", b"{}", b'{"a":1}', b'{"a":{"b":"c"}}', b'{"a" "b"}', b'{"a":"\\ud800"}', b'["a"]', deep):
        assert decode_hash(value) is None, value
    assert decode_hash(b'{ "a" : "b" , "c":"d" }') == {b"a": b"b", b"c": b"d"}


def test_a_value_of_nested_arrays_is_not_decoded(monkeypatch) -> None:
    fields = {b"[": b'\\"[{' * 2_000}
    assert decode_hash(encode_hash(fields)) == fields
    monkeypatch.delattr(json, "loads")
    assert decode_hash(b'{"a":[%b[]]}' % (b"[[]]," * 2_000)) is None
