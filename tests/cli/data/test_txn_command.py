"""`vaultdb txn`, on a real node."""

from __future__ import annotations

import json
from base64 import b64encode
from collections.abc import Iterator

import pytest

from bench.harness.cluster import LocalCluster
from tests.cli.data.test_commands import output_of, run
from vaultdb import Client
from vaultdb.cli.connection import EXIT_NO
from vaultdb.cli.data import txn_json, txn_text
from vaultdb.client import Key

pytestmark = pytest.mark.system

NOBODY = "127.0.0.1:1"
"""An address that is never contacted, because the input is rejected first."""
BOOKING = """
# A fill is booked once.
if missing fills/8812
then
  put fills/8812 'one hundred'
  incr positions/AAPL 100 --min -300 --max 300
else
  get fills/8812
  get none
"""


@pytest.fixture
def client(address: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[Client[bytes]]:
    """A client for the real node. The commands are pointed at the same node."""
    monkeypatch.setenv("VAULTDB_NODES", address)
    with Client(address) as found:
        yield found


def test_a_fill_is_booked_once(client: Client[bytes]) -> None:
    done = output_of("txn", input=BOOKING)
    revision = client.entry("fills/8812").revision
    assert done == f"fills/8812\t{revision}\npositions/AAPL\t100\n"
    again = run("txn", input=BOOKING)
    assert (again.exit_code, again.stdout) == (EXIT_NO, "fills/8812\tone hundred\nnone\n")
    assert client.get("positions/AAPL") == b"100"


def test_lines_can_be_given_as_arguments(client: Client[bytes]) -> None:
    revision = client.put("limit", b"400")
    held = ("if exists limit", f"if revision limit = {revision}", "if value limit > 300", "if revision limit != 0")
    assert (
        output_of("txn", *held, "then put limit ff00 --hex --ttl 3600", "del none")
        == f"limit\t{revision + 1}\nnone\t0\n"
    )
    assert client.get("limit") == b"\xff\x00"
    assert run("txn", f"if revision limit < {revision}", "del limit").exit_code == EXIT_NO
    assert client.get("limit") is not None


def test_the_json_format_is_the_same_as_the_servers(client: Client[bytes], node: LocalCluster) -> None:
    """A JSON document gives the same result through the command as over HTTP."""
    documents = [
        {
            "compare": [
                {"key": "n", "exists": False},
                {"key": "n", "revision": 7, "relation": "<"},
                {"key": "n", "value": "x", "relation": "!="},
            ],
            "then": [
                {"put": "b", "value_base64": b64encode(b"\xff").decode()},
                {"put": "t", "value": "1", "ttl_ms": 60_000},
                {"increment": "n", "by": 5, "min": 0, "max": 9},
                {"get": "n"},
                {"get": "none"},
                {"delete": "none"},
            ],
        },
        {"compare": [{"key": "n", "value": "5"}], "then": [{"get": "b"}]},
        {"compare": [{"key": "n", "exists": False}], "then": [{"increment": "n"}], "else": [{"delete": "n"}]},
    ]
    answers = [run("txn", "--json", input=json.dumps(document)) for document in documents]
    assert [answer.exit_code for answer in answers] == [0, 0, EXIT_NO]
    first = client.entry("b").revision
    client.delete("b")
    for document, answer in zip(documents, answers, strict=True):
        result = json.loads(answer.stdout)
        same = node.request(0, "POST", "/txn", json.dumps(document).encode()).json
        shift = client.entry("t").revision - first
        assert result["succeeded"] == same["succeeded"]
        assert [
            {**one, "revision": one["revision"] + shift if one["revision"] else 0} if "revision" in one else one
            for one in result["results"]
        ] == same["results"]


@pytest.mark.parametrize(
    ("text", "fault"),
    [
        ("", "needs at least one operation"),
        ("if missing a\nputt a 1", "line 2, 'putt a 1': unknown operation 'putt'; use one of put, del, get, incr"),
        ("put a", "Missing argument 'VALUE'"),
        ("put a b c", "unexpected extra argument"),
        ("put a 1 --ttl 0", "line 1, 'put a 1 --ttl 0'"),
        ("put a 'b", "No closing quotation"),
        ("if a = 1\nget a", "a comparison must be `if missing KEY`"),
        ("if value a ~ 1\nget a", "'~'; use one of = != < >"),
        ("get a\nif missing a", "all `if` conditions must come before"),
        ("del ''", "line 1"),
        ("incr a x", "is not a valid integer"),
        ("put a xx --hex", "not valid hexadecimal"),
    ],
)
def test_an_error_reports_its_line(text: str, fault: str) -> None:
    result = run("txn", "--nodes", NOBODY, input=text)
    assert result.exit_code == 2
    assert fault in result.stderr


@pytest.mark.parametrize(
    ("text", "fault"),
    [
        ("{", "is not JSON"),
        ('{"if": []}', 'the field "if" is unknown; valid fields: compare, then, else'),
        ('{"then": {}}', 'the field "then" is an object; it must be an array'),
        ('{"then": [1]}', "then[0] is a number; it must be a JSON object"),
        ('{"then": [{"put": "a"}]}', 'then[0]: expected either "value" or "value_base64"'),
        ('{"then": [{"put": "a", "value": 1}]}', 'then[0]: the field "value" is a number; it must be a JSON string'),
        ('{"then": [{"put": "a", "value_base64": "?"}]}', "then[0]: "),
        ('{"then": [{"get": "a"}, {"get": "a", "by": 1}]}', 'then[1]: the field "by" cannot be used with get'),
        (
            '{"compare": [{"key": "a"}]}',
            "compare[0]: a comparison must have exactly one of the fields revision, value, value_base64, number,"
            " exists",
        ),
        (
            '{"compare": [{"key": "a", "exists": true, "relation": "<"}]}',
            'compare[0]: the field "relation" must be "=" in an "exists" comparison, not "<"',
        ),
        ('{"compare": [{"exists": true}]}', "compare[0]: "),
        ('{"compare": [{"key": "a", "exists": true}], "then": [{"get": "a"}], "hold": 1}', "remove it"),
    ],
)
def test_a_json_error_reports_its_position(text: str, fault: str) -> None:
    result = run("txn", "--nodes", NOBODY, input=text)
    assert result.exit_code == 2
    assert fault in result.stderr


def test_an_operation_must_be_quoted_as_a_single_argument() -> None:
    assert "vaultdb txn 'put KEY VALUE'" in run("txn", "put", "a", "1", "--nodes", NOBODY).stderr


def test_both_forms_are_equivalent() -> None:
    lines = txn_text.parse("if value a > 1\nif exists b\nput a 'x y'\nput b -7\nelse\nincr n -5 --min 0")
    assert lines == txn_json.parse(
        '{"compare": [{"key": "a", "number": 1, "relation": ">"}, {"key": "b", "exists": true}],'
        ' "then": [{"put": "a", "value": "x y"}, {"put": "b", "value": "-7"}],'
        ' "else": [{"increment": "n", "by": -5, "min": 0}]}'
    )
    assert lines.then == [Key("a").put(b"x y"), Key("b").put(b"-7")]


def test_ranges_and_decimals_work_in_both_forms(client: Client[bytes]) -> None:
    revision = client.put("ÿ1", b"5")
    assert output_of("incr", "cash", "-0.0000001") == "-0.0000001\n"
    lines = f"if unchanged ÿ --count 1 --since {revision}", "if value ÿ1 >= 5.0", "incr cash 1 --max 2.5"
    compare = [{"prefix": "ÿ", "count": 1, "unchanged_since": revision}, {"key": "ÿ1", "number": 5, "relation": "<="}]
    document = json.dumps({"compare": compare, "then": [{"increment": "cash", "by": "1e0"}]})
    assert output_of("txn", *lines) == "cash\t0.9999999\n"
    assert json.loads(output_of("txn", "--json", input=document))["results"][0]["value"] == "1.9999999"
    assert "above the max of 2.5" in run("txn", *lines).stderr
    client.put("ÿ2", b"")
    assert run("txn", *lines).exit_code == run("txn", input=document).exit_code == EXIT_NO
