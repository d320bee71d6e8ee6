"""`vaultdb get, put, del, incr, scan, watch`, on a real node."""

from __future__ import annotations

import json
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result

from bench.harness.cluster import LocalCluster
from bench.harness.ports import free_ports
from vaultdb import Client
from vaultdb.cli import Setting, cli, output
from vaultdb.cli.connection import EXIT_NO, EXIT_UNDECIDED
from vaultdb.cli.data import keys
from vaultdb.errors import Undecided

pytestmark = pytest.mark.system


@pytest.fixture
def client(address: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[Client[bytes]]:
    """A client for the real node. The commands are pointed at the same node."""
    monkeypatch.setenv("VAULTDB_NODES", address)
    with Client(address) as found:
        yield found


@pytest.fixture
def terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make the commands treat standard output as a terminal."""
    monkeypatch.setattr(output, "is_terminal", lambda: True)


def run(*arguments: str, **options: Any) -> Result:
    return CliRunner().invoke(cli, arguments, obj=Setting(), **options)


def output_of(*arguments: str, **options: Any) -> str:
    result = run(*arguments, **options)
    assert result.exit_code == 0, result.output
    return result.stdout


def test_a_value_round_trips(client: Client[bytes]) -> None:
    revision = int(output_of("put", "price", "187.44"))
    assert client.entry("price") == ("price", b"187.44", revision)
    assert output_of("get", "price") == "187.44\n"
    assert output_of("get", "price", "--raw") == "187.44"
    assert json.loads(output_of("get", "price", "--json")) == {"key": "price", "value": "187.44", "revision": revision}


def test_bytes_pass_unchanged(client: Client[bytes]) -> None:
    value = bytes(range(256))
    output_of("put", "k", input=value)
    assert client.get("k") == value
    assert run("get", "k", "--raw").stdout_bytes == value
    assert json.loads(output_of("get", "k", "--json"))["value_base64"].startswith("AAEC")
    assert json.loads(output_of("scan", "--json"))["value_base64"].startswith("AAEC")


def test_values_can_be_written_and_read_in_hexadecimal(client: Client[bytes]) -> None:
    output_of("put", "k", "0xff00 0a", "--hex")
    assert client.get("k") == b"\xff\x00\x0a"
    output_of("put", "k", "--hex", input="ff00\n0b\n")
    assert output_of("get", "k", "--hex") == "ff000b\n"
    assert output_of("scan", "--hex") == "k\tff000b\n"
    revision = client.entry("k").revision
    events = output_of("watch", "--from-revision", str(revision), "--limit", "1", "--hex")
    assert events == f"{revision}\tput\tk\tff000b\n"
    wrong = run("put", "k", "xy", "--hex")
    assert (wrong.exit_code, "not valid hexadecimal" in wrong.stderr) == (2, True)
    assert run("get", "k", "--hex", "--json").exit_code == run("scan", "--hex", "--json").exit_code == 2


@pytest.mark.usefixtures("terminal")
def test_an_empty_result_is_reported_on_a_terminal(client: Client[bytes]) -> None:
    """Planted bug: a table header is printed without any rows."""
    client.put("found/a", b"1")
    nothing, one = run("scan", "nothing/"), run("scan", "found/", "--limit", "1")
    assert (nothing.stdout, nothing.stderr) == ("", "No keys found.\n")
    assert "found/a" in one.stdout
    assert one.stderr == ""


def test_negative_numbers_are_values(client: Client[bytes]) -> None:
    """Planted bug: every argument that starts with a dash is parsed as an option, so negative values cannot be set from
    a shell.
    """
    output_of("put", "position", "-300", "--ttl", "3600")
    assert client.get("position") == b"-300"
    assert output_of("incr", "position", "-1", "--min", "-301") == "-301\n"
    output_of("put", "spread", "-0,5")
    assert client.get("spread") == b"-0,5"
    for value in ("-5e-05", "-1.5E+3", "-inf"):
        output_of("put", "pnl", value)
        assert client.get("pnl") == value.encode()
        output_of("txn", f"put pnl/2 {value}", f"put {value} 1")
        assert (client.get("pnl/2"), output_of("get", value), output_of("del", value)) == (value.encode(), "1\n", "1\n")
    for wrong in (["put", "a", "-x"], ["put", "a", "--jsn"], ["incr", "a", "--jsn"], ["scan", "-b"]):
        refused = run(*wrong)
        assert refused.exit_code == 2
        assert "No such option" in refused.stderr
        assert "put -- before it" in refused.stderr
    assert "(world). If a key or value contains spaces, quote it." in run("put", "a", "hello", "world").stderr
    output_of("put", "a", "--", "-x")
    assert client.get("a") == b"-x"


def test_reading_the_value_from_a_terminal_prints_a_hint(
    client: Client[bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Planted bug: the command waits for input from the terminal without showing a prompt."""
    assert run("put", "k", input="piped").stderr == ""
    monkeypatch.setattr(keys, "is_interactive", lambda: True)
    assert "Ctrl-D" in run("put", "k", input="typed").stderr
    assert client.get("k") == b"typed"


@pytest.mark.usefixtures("terminal")
def test_stored_data_cannot_inject_terminal_escapes(client: Client[bytes]) -> None:
    """A stored escape sequence could change the window title, or falsify the output of later commands."""
    client.put("k\x1b", b"two\nlines \x1b]0;title\x07\xff")
    assert output_of("get", "k\x1b") == "two\nlines \\x1b]0;title\\x07\\xff\n"
    output = output_of("scan")
    assert "\x1b]" not in output
    assert "two\\nlines" in output


@pytest.mark.usefixtures("client")
def test_exit_statuses_distinguish_a_negative_result_from_a_failure(monkeypatch: pytest.MonkeyPatch) -> None:
    missing = run("get", "none")
    assert (missing.exit_code, missing.stdout, missing.stderr) == (EXIT_NO, "", "Error: there is no key 'none'\n")
    output_of("put", "k", "1", "--if-revision", "0")
    assert run("put", "k", "2", "--if-revision", "0").exit_code == EXIT_NO
    assert run("incr", "k", "--max", "1").exit_code == 1
    assert run("get", "").exit_code == 1
    assert run("get").exit_code == 2
    assert run("get", "k", "--nodes", "a:b").exit_code == 2

    def lose(*_: object, **__: object) -> None:
        raise Undecided("it may have happened")

    monkeypatch.setattr(Client, "put", lose)
    assert run("put", "k", "3").exit_code == EXIT_UNDECIDED


def test_a_counter(client: Client[bytes]) -> None:
    assert [output_of("incr", "n"), output_of("incr", "n", "10"), output_of("incr", "n", "-5")] == [
        "1\n",
        "11\n",
        "6\n",
    ]
    assert json.loads(output_of("incr", "n", "--json")) == {"key": "n", "value": 7}
    assert client.get("n") == b"7"


def test_a_scan_is_plain_lines_in_a_pipe(client: Client[bytes]) -> None:
    client.put_many({"a/1": b"x", "a/2": b"tab\there", "b": b""})
    assert output_of("scan", "a/") == "a/1\tx\na/2\ttab\\there\n"
    assert output_of("scan", "--keys", "--reverse", "--limit", "2") == "b\na/2\n"
    assert output_of("scan", "--start", "a/2", "--end", "b", "--keys", "--stale") == "a/2\n"
    assert [json.loads(line)["key"] for line in output_of("scan", "--json").splitlines()] == ["a/1", "a/2", "b"]


@pytest.mark.usefixtures("terminal")
def test_a_scan_is_a_table_on_a_terminal(client: Client[bytes]) -> None:
    client.put_many({f"k/{number:03}": b"[red]v" for number in range(101)})
    result = run("scan", "k/")
    assert {"key", "value", "revision"} <= set(result.stdout.split())
    assert "[red]v" in result.stdout
    assert ("k/099" in result.stdout, "k/100" in result.stdout) == (True, False)
    assert "more than 100 keys" in result.stderr
    assert "k/100" in output_of("scan", "k/", "--limit", "101")


def test_a_watch_prints_changes(client: Client[bytes]) -> None:
    first = client.put("w/1", b"x")
    client.delete("w/1")
    assert output_of("watch", "w/", "--from-revision", str(first), "--limit", "2") == (
        f"{first}\tput\tw/1\tx\n{first + 1}\tdeleted\tw/1\n"
    )
    lines = output_of("watch", "--key", "w/1", "--from-revision", str(first), "--limit", "2", "--json").splitlines()
    assert json.loads(lines[0])["changes"] == [{"key": "w/1", "value": "x"}]
    assert json.loads(lines[1])["changes"] == [{"key": "w/1", "deleted": True}]


def test_keys_are_deleted(client: Client[bytes]) -> None:
    client.put_many({"a": b"", "b": b""})
    assert output_of("del", "a", "b", "c") == "2\n"
    assert list(client.scan()) == []


def test_deleting_a_range_requires_confirmation(client: Client[bytes], monkeypatch: pytest.MonkeyPatch) -> None:
    client.put_many({"a/1": b"", "a/2": b"", "b": b""})
    refused = run("del", "--prefix", "a/")
    assert (refused.exit_code, "--yes" in refused.stderr) == (2, True)
    assert "--all" in run("del", "--prefix", "", "--yes").stderr
    assert run("del", "--yes").exit_code == run("del", "k", "--all", "--yes").exit_code == 2
    assert len(list(client.scan())) == 3
    assert output_of("del", "--prefix", "a/", "--yes") == "2\n"

    monkeypatch.setattr("vaultdb.cli.data.keys.is_interactive", lambda: True)
    no = run("del", "--all", input="n\n")
    assert "Delete all keys (1)?" in no.output
    assert no.exit_code == 1
    assert client.get("b") == b""
    assert run("del", "--all", input="y\n").stdout.endswith("1\n")
    assert client.get("b") is None


def test_without_a_cluster_it_fails_immediately(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Planted bug: the hint suggests `start` without `--data`, which would start a different cluster in the default
    data directory.
    """
    monkeypatch.delenv("VAULTDB_NODES", raising=False)
    file = tmp_path / "unused-ports.toml"  # Another cluster may be running on the default ports.
    http, peer, native = range(port := free_ports(3), port + 3)
    ports = f"http_port = {http}\npeer_port = {peer}\nnative_port = {native}\n"
    file.write_text(f'data_dir = "data"\n[[node]]\nid = 0\nname = "node0"\nhost = "127.0.0.1"\n{ports}')
    result = run("get", "k", "--config", str(file), "--data", str(tmp_path))
    assert result.exit_code == 1
    assert f" start --config {file} --data {tmp_path}`, or specify a node" in result.stderr


def test_starting_a_cluster_is_not_suggested_for_remote_nodes(tmp_path: Path) -> None:
    """Planted bug: the hint suggests `start`, which cannot listen on another machine's address. The host 127.1 is
    local, but is treated as the name of another machine.
    """
    file = tmp_path / "production.toml"
    http, peer, native = range(port := free_ports(3), port + 3)
    ports = f"http_port = {http}\npeer_port = {peer}\nnative_port = {native}\n"
    file.write_text(f'data_dir = "data"\n[[node]]\nid = 0\nname = "node0"\nhost = "127.1"\n{ports}')
    result = run("get", "k", "--config", str(file))
    assert result.exit_code == 1
    assert f" status --config {file}` for details" in result.stderr
    assert "start --config" not in result.stderr


def test_the_cluster_of_the_configuration_is_found(client: Client[bytes], node: LocalCluster) -> None:
    """As in all other commands, `--config` takes precedence over VAULTDB_NODES."""
    client.put("k", b"1")
    environment = {"VAULTDB_NODES": "127.0.0.1:1"}
    assert output_of("get", "k", "--config", str(node.config_path), env=environment) == "1\n"


def test_the_history_up_to_a_date_includes_that_day(client: Client[bytes]) -> None:
    revision = client.put("audited/limit", b"5")
    day = f"{datetime.now(UTC).date()} UTC"
    assert output_of("history", "--prefix", "audited/", "--to", day).startswith(f"{revision}\t")
    assert [change.revision for change in client.changes("audited/", to_revision=day)] == [revision]


@pytest.mark.parametrize("command", ["scan", "history --prefix"])
def test_a_pipe_gets_text_unchanged_and_one_warning_of_escapes(command: str, client: Client[bytes]) -> None:
    text, prefix = "1\u00a0234\u200d C:\\temp", command.split()[0]
    client.put_many({f"{prefix}/a/{text}": text.encode(), f"{prefix}/b/1": b"two\nlines", f"{prefix}/b/2": b"\xff"})
    plain, escaped = (run(*command.split(), f"{prefix}/{folder}/") for folder in "ab")
    assert plain.stdout.endswith(f"{prefix}/a/{text}\t{text}\n")
    assert "Warning" not in plain.stderr
    assert [line.split("\t")[-1] for line in escaped.stdout.splitlines()] == ["two\\nlines", "\\xff"]
    assert escaped.stderr.count("--json") == 1


def test_an_export_to_a_pipe_ignores_a_directory_named_dash(
    client: Client[bytes], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "-").mkdir()
    client.put("piped", b"1")
    assert json.loads(output_of("export", "-", "--prefix", "piped")) == {"key": "piped", "value": "1"}
