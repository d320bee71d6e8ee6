"""`vaultdb retention` and `vaultdb history purge`, on a node in memory."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator

import pytest
from click.testing import CliRunner, Result

from vaultdb import Client
from vaultdb.cli.program import cli
from vaultdb.testing import MemoryNode

Run = Callable[..., Result]


@pytest.fixture
def node() -> Iterator[MemoryNode]:
    with MemoryNode() as node:
        yield node


@pytest.fixture
def run(node: MemoryNode) -> Run:
    def run(*arguments: str) -> Result:
        return CliRunner().invoke(cli, [*arguments, "--nodes", node.address])

    return run


def test_rules_are_set_listed_and_removed(run: Run) -> None:
    assert run("retention", "list").stdout == ""
    assert run("retention", "set", "risk/", "--all").exit_code == 0
    assert run("retention", "set", "orders/", "--age", "1d12h", "--count", "50").exit_code == 0
    listed = "orders/\tthose of 1d12h, at most the last 50 of each key\nrisk/\tall\n"
    assert run("retention", "list").stdout == listed
    assert '{"prefix": "risk/", "age_s": null, "count": null}' in run("retention", "list", "--json").stdout
    assert run("retention", "remove", "orders/").exit_code == 0
    assert run("retention", "list").stdout == "risk/\tall\n"


@pytest.mark.parametrize("age", ["1825d", "1m30s", "1h500ms"])
def test_an_age_is_listed_as_it_can_be_typed(run: Run, age: str) -> None:
    assert run("retention", "set", "orders/", "--age", age).exit_code == 0
    assert run("retention", "list").stdout == f"orders/\tthose of {age}\n"


def test_a_ttl_and_a_timeout_are_durations(run: Run, node: MemoryNode) -> None:
    assert run("put", "a", "1", "--ttl", "1h30m", "--timeout", "1m").exit_code == 0
    node.advance(5_399)
    assert run("get", "a").exit_code == 0
    node.advance(2)
    assert run("get", "a").exit_code != 0


def test_a_prefix_cannot_inject_terminal_escapes(run: Run) -> None:
    run("retention", "set", "\x1b[2J", "--all")
    assert run("retention", "list").stdout == "\\x1b[2J\tall\n"


@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        (("set", "x"), "Specify either --all"),
        (("set", "x", "--all", "--count", "3"), "Specify either --all"),
        (("set", "x", "--age", "soon"), "'soon' is not a duration"),
        (("remove", "x"), 'no retention rule for the prefix "x"'),
    ],
)
def test_a_mistake_is_reported(run: Run, arguments: tuple[str, ...], reason: str) -> None:
    failed = run("retention", *arguments)
    assert failed.exit_code != 0
    assert reason in failed.output


def test_a_key_is_purged(run: Run, node: MemoryNode) -> None:
    with Client(node.address) as client:
        for value in (b"hunter2", b"right"):
            client.put("config", value)
    assert "hunter2" in run("history", "config").stdout
    assert run("history", "purge", "config").exit_code == 0
    result = run("history", "config").stdout
    assert "right" in result
    assert "hunter2" not in result
    assert [line.split("\t")[::2] for line in result.splitlines()] == [["2", "put"], ["3", "earlier values purged"]]
    purge = json.loads(run("history", "config", "--json").stdout.splitlines()[-1])
    assert (purge["revision"], purge["purged"], "time" in purge) == (3, True, True)
    assert len(run("history", "config", "--limit", "1").stdout.splitlines()) == 1
    assert "Use `vaultdb history KEY`" in run("history", "a", "b").output
