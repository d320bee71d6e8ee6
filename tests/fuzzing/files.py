"""Fuzzes the parsers of user files: tables and JSON Lines to import, and the configuration."""

from __future__ import annotations

import contextlib
import io
import json
import tempfile
from pathlib import Path

import click

from tests.fuzzing.target import target
from vaultdb import config
from vaultdb.cli.data import txn_json, txn_text
from vaultdb.errors import ConfigInvalid, VaultError
from vaultdb.files import exporter, jsonlines, sources
from vaultdb.files.csv_writer import CsvWriter
from vaultdb.files.layout import ImportOptions
from vaultdb.files.records import ImportRecord, UnreadableFile
from vaultdb.files.sources import FileFormat

_ROOT = Path(__file__).parents[2]
_directory = tempfile.TemporaryDirectory(prefix="vaultdb-fuzzing-")
_file = Path(_directory.name) / "file"


def _records(data: bytes, kind: FileFormat) -> list[ImportRecord]:
    """Parse `data` as a file to import, and return its valid records. Raises UnreadableFile."""
    _file.write_bytes(data)
    found = sources.inspect(_file, kind, ImportOptions(header=True) if kind == "csv" else ImportOptions()).records()
    return [one for one in found if isinstance(one, ImportRecord)]


_TABLES = (
    b'key,value\r\nSAP,100.50\r\nBMW,"1,5"\r\n',
    'key;value\nSAP;100,50\n"a""b";é\n'.encode(),
    "sep=;\r\n'key;'value\r\n'=1;'+x\r\n".encode("utf-16"),
    b"key\tvalue_base64\na\tAA==\n",
    "symbol,price,note\nMünchen,1,\n".encode("windows-1252"),
)


@target(_TABLES, (b'"', b",", b";", b"\t", b"|", b"\r", b"'", b"=", b'""', b"\xef\xbb\xbf", b"\xff\xfe", b"\xe9"))
def csv_file(data: bytes) -> None:
    """files/csv_reader.py, dialect.py and encoding.py: a table is read, with a fault for each row that is none, or
    Unreadable; and what was read is read again from an export of it.
    """
    with contextlib.suppress(UnreadableFile):
        rows = {record.key: record.value for record in _records(data, "csv")}
        exported = io.BytesIO()
        exporter.write_csv(sorted(rows.items()), exported, CsvWriter(is_base64=True), "utf-8", None, lambda _more: None)
        assert {record.key: record.value for record in _records(exported.getvalue(), "csv")} == rows


_LINES = (
    b'{"key": "a", "value": "1.50"}\n{"key": "b", "value_base64": "AA=="}\n',
    b'{"id": 7, "b": [1, {"c": null}]}\n',
)


@target(_LINES, (b"{", b"}", b"[", b"]", b":", b",", b'"', b"\\", b"\\ud800", b"NaN", b"1e5", b"\n", b'"a":1'))
def json_lines_file(data: bytes) -> None:
    """files/jsonlines.py: the lines are read, or a fault is told for each; and an object has the fields that the
    standard library finds.
    """
    with contextlib.suppress(UnreadableFile):
        _records(data, "jsonl")
    for line in data.decode(errors="replace").splitlines():
        try:
            fields = jsonlines.fields_of(line)
        except (ValueError, RecursionError):
            continue
        assert {name: json.loads(text) for name, text in fields.items()} == json.loads(line)


_TRANSACTIONS = (
    b"if revision a = 7\nif missing b\nput a 'b c' --ttl 5\nincr n 2 --max 9\nelse\nget a\ndel a\n",
    b'{"compare": [{"key": "a", "revision": 7}], "then": [{"put": "a", "value": "1"}, {"increment": "n"}]}',
)


@target(_TRANSACTIONS, (b"\n", b"'", b"--hex", b"{", b"}", b'"', b":", b",", b"null", b"true", b"[]", b"1e9"))
def transaction_file(data: bytes) -> None:
    """cli/data/txn_text.py and cli/data/txn_json.py: a transaction, or a sentence about what is wrong with it."""
    text = data.decode(errors="surrogateescape")
    for parsed in (txn_text.parse, txn_json.parse):
        with contextlib.suppress(click.UsageError, VaultError):
            parsed(text)


_CONFIGURATIONS = (
    (_ROOT / "config" / "single.toml").read_bytes(),
    b'[security]\nca_file = "a"\n[[node]]\nid = 0\nname = "n"\nhost = "::1"\nhttp_port = 1\npeer_port = 2\n',
)


@target(
    _CONFIGURATIONS, (b"[", b"]", b"[[node]]", b"=", b'"', b"'", b"\n", b"id = 0\n", b"1979-05-27", b"inf", b"{a = 1}")
)
def configuration(data: bytes) -> None:
    """vaultdb/config: a whole configuration, or ConfigInvalid."""
    _file.write_bytes(data)
    with contextlib.suppress(ConfigInvalid):
        config.load(_file, environment={})
