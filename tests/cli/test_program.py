"""Tests of the `vaultdb` program's command list and its cache of cluster endpoints."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import click
import pytest
from click.testing import CliRunner

from tests.health.builders import answer
from vaultdb.cli import Setting, cli, connection
from vaultdb.cli.options import ClusterOptions
from vaultdb.cli.program import SECTIONS
from vaultdb.cluster import discovery
from vaultdb.cluster.view import ClusterView, ProbedNode
from vaultdb.config import Config, NodeAddress
from vaultdb.health.node_status import parse_status
from vaultdb.net import known_members
from vaultdb.runtime import clock
from vaultdb.supervisor.identity import ProcessIdentity

NEAR, FAR = NodeAddress(0, "node0", "127.0.0.1", 1, 2, 3), NodeAddress(1, "node1", "far.invalid", 1, 2, 3)
CONFIG = Config(nodes=(NEAR, FAR), data_dir="/data")
OPTIONS = ClusterOptions("cluster.toml")


def test_the_command_list_matches_each_commands_own_help() -> None:
    context = click.Context(cli)
    listed = {name: summary for section in SECTIONS.values() for name, (_, summary) in section.items()}
    assert cli.list_commands(context) == [*listed]
    for name, summary in listed.items():
        command = cli.get_command(context, name)
        assert command is not None
        assert command.get_short_help_str(limit=200) == summary, name


def test_no_command_is_missing_from_the_list() -> None:
    """Planted bug: a module defines commands that are not listed, so they cannot be run."""
    package = Path(connection.__file__).parent
    files = [path for path in package.rglob("*.py") if "\nCOMMANDS = " in path.read_text()]
    modules = [".".join(path.relative_to(package).with_suffix("").parts) for path in files]
    listed = {module for section in SECTIONS.values() for module, _ in section.values()}
    assert listed == set(modules)


@pytest.mark.parametrize(
    ("typed", "suggestion"), [("set", "put"), ("delete", "del"), ("stauts", "status"), ("x9", None)]
)
def test_a_wrong_command_name_suggests_the_right_one(typed: str, suggestion: str | None) -> None:
    refused = CliRunner().invoke(cli, [typed, "a"], obj=Setting())
    hint = f" Did you mean '{suggestion}'?" if suggestion else ""
    assert refused.exit_code == 2
    assert refused.stderr.endswith(f"\nError: No such command '{typed}'.{hint}\n")


@pytest.fixture
def supervisor() -> Iterator[subprocess.Popen[bytes]]:
    with subprocess.Popen([sys.executable, "-c", "input()"], stdin=subprocess.PIPE) as process:
        yield process
        process.kill()


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[SimpleNamespace]:
    """Two ready nodes, of which the first has `supervisor`. `probes` counts the discoveries. No request is sent."""
    state = SimpleNamespace(config=CONFIG, supervisor=None, probes=0)

    def discover(_config: Config) -> ClusterView:
        state.probes += 1
        supervisors = enumerate((state.supervisor, None))
        return ClusterView([ProbedNode(CONFIG.node(i), parse_status(answer(i)), one) for i, one in supervisors])

    monkeypatch.setattr(discovery, "discover", discover)
    monkeypatch.setattr(ClusterOptions, "local_cluster", lambda _: state)
    monkeypatch.setattr(connection, "_is_up", lambda _: True)
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.chdir(tmp_path)
    Path("cluster.toml").write_text("")
    with click.Context(cli, obj=Setting()):
        yield state


def is_cached(cluster: SimpleNamespace, options: ClusterOptions = OPTIONS) -> bool:
    """Connect as a data command does, and return whether that needed no discovery."""
    before = cluster.probes
    cluster.nodes = connection._client_args(options, None, None)["nodes"]
    return cluster.probes == before


def test_a_local_endpoint_is_cached_while_its_supervisor_runs(
    cluster: SimpleNamespace, supervisor: subprocess.Popen[bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Planted bug: only the address is cached, so writes go to another cluster that later takes over the port."""
    cluster.supervisor = ProcessIdentity.of(supervisor.pid).record()
    assert [is_cached(cluster), is_cached(cluster)] == [False, True]
    assert cluster.nodes == ["http://127.0.0.1:1", "http://far.invalid:1"]
    assert not is_cached(cluster, ClusterOptions("cluster.toml", "elsewhere"))
    with monkeypatch.context() as changed:
        changed.setenv("VAULTDB_DATA_DIR", "elsewhere")
        assert not is_cached(cluster)
    assert is_cached(cluster)
    supervisor.kill()
    os.waitid(os.P_PID, supervisor.pid, os.WEXITED | os.WNOWAIT)  # a zombie counts as not running
    assert not is_cached(cluster)


@pytest.mark.parametrize("moved_ms", [-1_000, 61_000])
def test_remote_endpoints_are_cached_for_a_minute(cluster, monkeypatch: pytest.MonkeyPatch, moved_ms: int) -> None:
    now_ms = clock.wall_ms()
    monkeypatch.setattr(clock, "wall_ms", lambda: now_ms)
    assert [is_cached(cluster), is_cached(cluster)] == [False, True]
    assert cluster.nodes == ["http://far.invalid:1"], "who has the port here is not known"
    now_ms += moved_ms
    assert not is_cached(cluster)


def test_a_changed_configuration_is_read_again(cluster: SimpleNamespace) -> None:
    assert [is_cached(cluster), is_cached(cluster)] == [False, True]
    Path("cluster.toml").write_text("# changed")
    assert not is_cached(cluster)


def test_the_endpoints_share_a_file_with_the_members_and_leave_them_alone(cluster, tmp_path: Path) -> None:
    known_members.save(CONFIG, None, [FAR], "ab")
    assert [is_cached(cluster), is_cached(cluster)] == [False, True]
    known_members.forget_reached()
    assert not is_cached(cluster)
    assert known_members.load(CONFIG, None)[:2] == ((FAR,), "ab")
    assert len(list((tmp_path / "cache/vaultdb").iterdir())) == 1


@pytest.mark.parametrize("text", ["", "[1]", '{"reached": 1}', '{"reached": {"a": {}}}', '{"nodes": [], "time_ms": 1}'])
def test_damaged_cache_files_and_those_of_earlier_releases_are_ignored(cluster, tmp_path: Path, text: str) -> None:
    assert not is_cached(cluster)
    [path] = (tmp_path / "cache/vaultdb").iterdir()
    for one in (path, path.with_name("reached-0123456789abcdef.json")):
        one.write_text(text)
    assert [is_cached(cluster), is_cached(cluster)] == [False, True]
