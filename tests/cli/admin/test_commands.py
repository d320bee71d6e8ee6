"""In-process tests of commands that start nothing: usage errors, bad configurations, and a cluster that is not
running.
"""

from __future__ import annotations

import dataclasses
import io
import json
import shlex
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result
from rich.console import Console

from tests.cluster.cli_under_test import parts
from tests.cluster.conftest import LaunchedCluster
from tests.cluster.fake_cluster import row
from vaultdb import config
from vaultdb.cli import Setting, cli, output
from vaultdb.cli.options import ClusterOptions
from vaultdb.cluster import logfiles, tables, view
from vaultdb.errors import ExitCode
from vaultdb.health.node_status import parse_status
from vaultdb.supervisor import ownership

Run = Callable[..., Result]


@pytest.fixture
def run(cluster: LaunchedCluster, monkeypatch: pytest.MonkeyPatch) -> Run:
    """A function that runs one command against `cluster`, which is not running."""
    monkeypatch.setattr(tempfile, "tempdir", str(cluster.directory))
    setting = Setting(cluster.directory / "config.toml", lambda: parts(cluster.directory))

    def call(*arguments: str) -> Result:
        return CliRunner(env={"COLUMNS": "200"}).invoke(cli, arguments, obj=setting, prog_name="launcher.py")

    return call


def test_status_without_a_cluster_fails(run: Run) -> None:
    result = run("status")
    assert result.exit_code == 1
    assert "Nothing is running on" in result.stdout
    record = json.loads(run("status", "--json").stdout)
    assert [(node["node"], node["role"]) for node in record["nodes"]] == [(f"node{i}", "down") for i in range(3)]


def test_the_data_directory_is_used_verbatim(cluster: LaunchedCluster, run: Run) -> None:
    """Planted bug: a path with an emoji is turned into a different path under the current directory."""
    data = cluster.directory / "\N{GRINNING FACE}"
    assert f"with the data directory {data}." in run("status", "--data", str(data)).stdout


@pytest.mark.parametrize(
    ("given", "typed"),
    [
        ("launcher.py", ["python3", "launcher.py"]),
        ("my checkout/launcher.py", ["python3", "my checkout/launcher.py"]),
        (".venv/bin/vaultdb", [".venv/bin/vaultdb"]),
        ("{on the path}/vaultdb", ["vaultdb"]),
        ("/somewhere/vaultdb/cli/__main__.py", ["python3", "-m", "vaultdb.cli"]),
    ],
)
def test_the_command_that_stops_a_cluster_can_be_pasted(
    given: str, typed: list[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Planted bug: only the file name is printed, so the shell reports "launcher.py: command not found"."""
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(sys, "argv", [given.replace("{on the path}", str(tmp_path))])
    options = ["--config", "my cluster.toml", "--data", "it's"]
    assert shlex.split(ClusterOptions(options[1], options[3]).command_line("stop")) == [*typed, "stop", *options]


def view_of(cluster: LaunchedCluster, members: list[dict[str, Any]], *serving: int) -> view.ClusterView:
    """Return a view in which node0 leads `members`. Of the configured nodes, only those in `serving` respond."""
    loaded = config.load(cluster.directory / "config.toml", environment={})
    peers = [
        {"id": one["id"], "connected": one["id"] in serving or (one["id"] > 2 and one["connected"])} for one in members
    ]
    node_status = {"leader_id": 0, "consensus": {"membership": {"members": members}, "peers": peers}}
    nodes = []
    for i in range(3):
        answer = {"role": "leader" if i == 0 else "follower", "leader": {"id": "node0"}, "term": 3, **node_status}
        nodes.append(view.ProbedNode(loaded.node(i), parse_status(answer) if i in serving else None, None))
    return view.ClusterView(nodes)


@pytest.mark.parametrize(
    ("members", "serving", "serves", "serves_fully"),
    [
        ([], (0, 1), True, False),
        ([], (0,), False, False),
        ([row(i, f"node{i}", 1) for i in range(2)], (0, 1), True, True),
        ([row(i, f"node{i}", 1) for i in range(5)], (0, 1), True, False),
        ([row(i, f"node{i}", 1) | {"connected": i < 3} for i in range(5)], (0, 1), False, False),
        ([*(row(i, f"node{i}", 1) for i in range(3)), row(5, "a", 1, role="learner")], (0, 1), True, False),
        ([row(0, "node0", 1), row(1, "node1", 1), row(2, "node2", 1, role="learner")], (0, 2), False, False),
    ],
)
def test_only_voters_count_toward_the_quorum(
    cluster: LaunchedCluster, members: list[dict[str, Any]], serving: tuple[int, ...], serves: bool, serves_fully: bool
) -> None:
    """Promise: `status` counts all voters, including nodes that joined later, but not removed nodes or learners."""
    seen = view_of(cluster, members, *serving)
    assert (seen.serves, seen.all_serve_except()) == (serves, serves_fully)


def test_a_node_that_joined_may_lead(cluster: LaunchedCluster) -> None:
    """Promise: a cluster whose leader is not in the configuration counts as serving. One without a leader does not."""
    loaded = config.load(cluster.directory / "config.toml", environment={})
    rows = [*(row(i, f"node{i}", 1) for i in range(3)), row(5, "extra", 1)]
    answer = {"role": "follower", "term": 4, "leader_id": 5, "leader": {"id": "extra"}}
    peers = [{"id": i, "connected": i != 1} for i in (0, 1, 2, 5)]
    answer["consensus"] = {"membership": {"members": rows}, "peers": peers}
    seen = view.ClusterView([view.ProbedNode(loaded.node(i), parse_status(answer), None) for i in range(3)])
    assert (seen.leader_name, seen.serves, seen.all_serve_except()) == ("extra", True, True)
    dead = answer | {"leader_id": 1, "leader": {"id": "node1"}}
    seen = view.ClusterView(
        [view.ProbedNode(loaded.node(i), parse_status(dead) if i != 1 else None, None) for i in range(3)]
    )
    assert (seen.leader_name, seen.serves) == (None, False)


def test_a_leader_is_recognized_before_it_reports_itself_as_leader(cluster: LaunchedCluster) -> None:
    """Planted bug: `start` crashes with a traceback, because no node yet names the leader in its status."""
    loaded = config.load(cluster.directory / "config.toml", environment={})
    answer = {"role": "leader", "term": 2, "consensus": {"membership": {"members": [row(0, "node0", 1)]}}}
    seen = view.ClusterView([view.ProbedNode(loaded.node(0), parse_status(answer), None)])
    assert (seen.leader_name, [member.name for member in seen.members]) == ("node0", ["node0"])


def test_voters_are_reported_missing_only_when_no_node_is_still_starting(cluster: LaunchedCluster) -> None:
    """Planted bug: `start` gives up after three seconds on a node that is still reading a long log."""
    loaded = config.load(cluster.directory / "config.toml", environment={})
    membership = {"index": 1, "members": [row(i, f"node{i}", 1) for i in range(3)]}
    first = view.ProbedNode(
        loaded.node(0), parse_status({"role": "follower", "consensus": {"membership": membership}}), None
    )
    for answer in (None, {"role": "starting", "consensus": None}):
        second = view.ProbedNode(loaded.node(1), answer and parse_status(answer), {"state": "running"})
        assert not view.ClusterView([first, second]).lacks_quorum
    assert view.ClusterView([first, view.ProbedNode(loaded.node(1), None, None)]).lacks_quorum


def test_ipv6_addresses_are_shown_in_full(cluster: LaunchedCluster) -> None:
    """Planted bug: rich parses the addresses as markup, in which [fd00::a:b:5] is a style and :b: is an emoji."""
    loaded = config.load(cluster.directory / "config.toml", environment={})
    nodes = [dataclasses.replace(address, host="fd00::a:b:5") for address in loaded.nodes]
    changed = config.with_nodes(loaded, nodes, "here")
    seen = view.ClusterView([view.ProbedNode(changed.node(0), None, None)])
    members = {"leader": 0, "members": [row(0, "node0", 11000) | {"host": "fd00::a:b:5"}]}
    for table in (tables.endpoints(changed), tables.nodes(seen), tables.members(members)):
        console = Console(file=io.StringIO(), width=200)
        console.print(table)
        assert "[fd00::a:b:5]:" in console.file.getvalue()  # type: ignore[attr-defined]


def test_stop_without_a_cluster_is_not_an_error(run: Run) -> None:
    stopped = run("stop")
    assert (stopped.exit_code, stopped.stdout) == (0, "Nothing is running here.\n")


def test_status_shows_how_much_of_a_snapshot_a_node_has(cluster: LaunchedCluster) -> None:
    loaded = config.load(cluster.directory / "config.toml", environment={})
    transfer = {"role": "receiving", "peer": 0, "index": 9, "bytes_done": 432, "bytes_total": 1000, "since_ms": 1}
    answer = {"role": "follower", "leader_id": 0, "consensus": {"transfers": [transfer]}}
    seen = view.ProbedNode(loaded.node(1), parse_status(answer), None)
    console = Console(file=io.StringIO(), width=100)
    console.print(tables.nodes(view.ClusterView([seen])))
    assert "receiving a snapshot 43 %" in console.file.getvalue()  # type: ignore[attr-defined]
    assert seen.serves
    sending = {"role": "follower", "consensus": {"transfers": [transfer | {"role": "sending"}]}}
    assert view.ProbedNode(loaded.node(1), parse_status(sending), None).activity == "follower"


def test_addresses_can_be_copied_from_a_terminal_of_80_columns(cluster: LaunchedCluster) -> None:
    """Planted bug: the role column gets its width first. Without a quorum the role is long, so every address wraps."""
    loaded = config.load(cluster.directory / "config.toml", environment={})
    answer = {"role": "pre-candidate", "term": 12, "commit_index": 1234567, "applied_index": 7}
    console = Console(width=80, file=io.StringIO())
    console.print(
        tables.nodes(
            view.ClusterView(
                [view.ProbedNode(loaded.node(0), parse_status(answer), None, not_ready_reason="no quorum")]
            )
        )
    )
    output = console.file.getvalue()  # type: ignore[attr-defined]
    for whole in (loaded.url_of(loaded.nodes[0]), "pre-candidate", "ready", "1234567"):
        assert whole in output


@pytest.mark.parametrize("command", ["start", "start --detach", "status", "stop", "logs", "kill node0", "node --id 0"])
def test_a_bad_configuration_is_refused_with_all_its_errors(cluster: LaunchedCluster, run: Run, command: str) -> None:
    """Every command exits with status 2, prints one line that lists all errors, and starts nothing."""
    path = cluster.directory / "config.toml"
    path.write_text(path.read_text().replace("id = 1", 'id = "1"') + '\n[raft]\ntick_ms = "10"\n')
    refused = run(*command.split())
    assert refused.exit_code == 2
    assert "node.1.id: must be a valid integer (value '1')" in refused.stderr
    assert "raft.tick_ms: must be a valid integer (value '10')" in refused.stderr
    assert refused.stderr.count("\n") == 1
    assert not cluster.events


@pytest.mark.parametrize(
    ("command", "message"),
    [
        ("start --config nowhere.toml", "nowhere.toml: the file cannot be read: No such file or directory"),
        ("start --nodes 9", "--nodes 9: must be from 1 to 3, the number of nodes in the file"),
        ("start --set raft.nothing=1", "raft.nothing: unknown field (value 1), from --set raft.nothing=1"),
        ("node --id 9", "9 is not a member; the configured node ids are 0, 1, 2"),
        ("node", "Missing option '--id'"),
        ("kill node1 kernel", "'kernel' is not one of"),
        ("dance", "No such command 'dance'"),
    ],
)
def test_wrong_usage_exits_with_2(run: Run, command: str, message: str) -> None:
    refused = run(*command.split())
    assert refused.exit_code == 2
    assert message in refused.stderr


@pytest.mark.parametrize("command", ["start", "start --detach", "node --id 0"])
@pytest.mark.parametrize(
    ("data", "message"),
    [
        ("/dev/null", ": /dev/null is not a directory"),
        ("/proc/x", ": the file system of /proc does not allow new directories"),
    ],
)
def test_an_unusable_data_directory_reports_a_one_line_error(run: Run, command: str, data: str, message: str) -> None:
    refused = run(*command.split(), "--data", data)
    assert refused.exit_code == (ExitCode.IO_FAILED if command.startswith("node") else 1)
    assert refused.stderr.startswith(f"Error: cannot create the directory {data}")
    assert message in refused.stderr
    assert refused.stderr.count("\n") == 1


@pytest.mark.parametrize("command", ["start", "start --detach", "node --id 0"])
def test_starting_on_a_full_disk_reports_a_one_line_error(
    cluster: LaunchedCluster, run: Run, monkeypatch: pytest.MonkeyPatch, command: str
) -> None:
    monkeypatch.setattr(ownership, "START_BYTES_MIN", 1 << 60)
    refused = run(*command.split())
    assert refused.exit_code == (ExitCode.IO_FAILED if command.startswith("node") else 1)
    assert refused.stderr.startswith(f"Error: {cluster.data.resolve()}")
    assert ": No space left on device" in refused.stderr
    assert not cluster.data.exists()
    assert not cluster.events


@pytest.mark.parametrize(
    ("seconds", "expected"),
    [(0, "0s"), (59.9, "59s"), (60, "1m00s"), (205, "3m25s"), (7_500, "2h05m"), (86_400 * 12 + 7 * 3600, "12d07h")],
)
def test_the_process_table_fits_80_columns(cluster: LaunchedCluster, seconds: float, expected: str) -> None:
    """Each process takes one line and its name is not truncated, even with a long uptime and high memory use."""
    node = config.load(cluster.directory / "config.toml", environment={}).node(0)
    numbers = {"pid": 4_194_304, "uptime_s": seconds, "restarts": 1234, "rss_bytes": 9_999 << 20, "cpu_percent": 100.0}
    entry = {"name": "supervisor", "state": "starting", **numbers}
    console = Console(width=80, file=io.StringIO())
    console.print(tables.processes(view.ClusterView([view.ProbedNode(node, None, None, None, [entry])])))
    lines = console.file.getvalue().splitlines()  # type: ignore[attr-defined]
    assert len(lines) == 3
    words = lines[2].replace("│", " ").split()
    assert words == ["node0", "supervisor", "starting", "4194304", expected, "1234", "9999.0", "MiB", "100", "%"]


@pytest.mark.parametrize(
    ("command", "message"),
    [
        ("kill node9", "there is no node 'node9'; the known nodes are node0, node1, node2"),
        ("restart node1", "no launcher is running here; start the cluster with `vaultdb start`"),
        ("kill node1", "node1 is not running"),
        ("kill node1 storage", "storage of node1 is not running"),
    ],
)
def test_commands_that_cannot_be_executed(run: Run, command: str, message: str) -> None:
    refused = run(*command.split())
    assert refused.exit_code == 1
    assert refused.stderr == f"Error: {message}\n"


def test_logs_of_one_node_and_of_all(cluster: LaunchedCluster, run: Run) -> None:
    loaded = config.load(cluster.directory / "config.toml", environment={})
    for name, path in logfiles.paths(loaded).items():
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text("".join(f"{name} says {i}\n" for i in range(30)))
    assert run("logs", "1", "-n", "2").stdout == "node1 says 28\nnode1 says 29\n"
    assert run("logs", "monitor").stdout.count("\n") == 20
    every = run("logs", "-n", "1").stdout.splitlines()
    assert every == [f"{name:8} | {name} says 29" for name in logfiles.paths(loaded)]


def test_logs_are_human_readable_on_a_terminal(
    cluster: LaunchedCluster, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Planted bug: a terminal shows raw JSON, with the message buried in the middle. Piped output must remain JSON."""
    path = logfiles.paths(config.load(cluster.directory / "config.toml", environment={}))["node1"]
    path.parent.mkdir(parents=True)
    fields = {"component": "api", "peer": 2, "why": "\x1b[2J", "event": "it burns", "level": "error", "node": "node1"}
    line = json.dumps({**fields, "timestamp": "2026-12-21T13:21:59.950399Z"})
    path.write_text(f"{line}\nTraceback\n[1]\n")
    assert run("logs", "node1").stdout == f"{line}\nTraceback\n[1]\n"
    monkeypatch.setattr(output, "is_terminal", lambda: True)
    first, *others = run("logs", "node1").stdout.splitlines()
    assert first == "2026-12-21T13:21:59Z error   it burns  component=api peer=2 why=\\x1b[2J"
    assert others == ["Traceback", "[1]"]


def test_a_large_log_is_rotated_once_at_a_start(cluster: LaunchedCluster) -> None:
    """A file of exactly ROTATE_BYTES is kept, and a larger one is rotated. Only one rotated file is kept."""
    path = cluster.directory / "logs" / "node0.log"
    assert logfiles.prepare(path) == 0
    with open(path, "wb") as file:
        file.truncate(logfiles.ROTATE_BYTES)
    assert logfiles.prepare(path) == logfiles.ROTATE_BYTES
    for _ in range(2):
        with open(path, "wb") as file:
            file.truncate(logfiles.ROTATE_BYTES + 1)
        assert logfiles.prepare(path) == 0
        assert sorted(entry.name for entry in path.parent.iterdir()) == ["node0.log", "node0.log.1"]


def test_the_last_error_prefers_the_process_to_its_supervisor(cluster: LaunchedCluster) -> None:
    """The supervisor knows only that a process failed, while the process logs the cause. Errors from earlier starts are
    ignored.
    """
    path = cluster.directory / "node0.log"
    path.write_text('{"level": "error", "process": "storage", "error": "long ago"}\n')
    offset = path.stat().st_size
    assert logfiles.last_error(path, offset) is None
    with open(path, "a") as file:
        file.write('{"level": "error", "process": "consensus", "error": "record 7 is damaged"}\n')
        file.write('{"level": "error", "process": "supervisor", "error": "consensus ended"}\n{"level": "info"}\n')
    assert logfiles.last_error(path, offset) == "consensus: record 7 is damaged"


def test_following_a_log_survives_rotation(cluster: LaunchedCluster) -> None:
    """A partial line is held back until it is complete. A file that has shrunk is read again from the start."""
    path = cluster.directory / "node0.log"
    path.write_text("old\n")
    follower = logfiles.LogFollower(path)
    with open(path, "a") as file:
        file.write("one\ntw")
    assert list(follower.new_lines()) == ["one"]
    with open(path, "a") as file:
        file.write("o\n")
    assert list(follower.new_lines()) == ["two"]
    path.write_text("new\n")
    assert list(follower.new_lines()) == ["new"]
