"""Tests of the `vaultdb` program's command list and its cache of cluster endpoints."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import click
import pytest
from click.testing import CliRunner

from vaultdb.cli import Setting, cli, endpoint_cache
from vaultdb.cli.endpoint_cache import ClusterEndpoints, DiscoveredNode
from vaultdb.cli.options import ClusterOptions
from vaultdb.cli.program import SECTIONS
from vaultdb.runtime import clock
from vaultdb.supervisor.identity import ProcessIdentity

URL = "http://127.0.0.1:11000"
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
    package = Path(endpoint_cache.__file__).parent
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
def _elsewhere(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.chdir(tmp_path)
    Path("cluster.toml").write_text("")
    with click.Context(cli, obj=Setting()):
        yield


def endpoints_of(nodes: list[str]) -> ClusterEndpoints:
    return ClusterEndpoints(nodes, cacert="ca.crt", cert=("a.crt", "a.key"), token_file="token")


@pytest.mark.usefixtures("_elsewhere")
def test_a_local_endpoint_is_cached_while_its_supervisor_runs(
    supervisor: subprocess.Popen[bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Planted bug: only the address is cached, so writes go to another cluster that later takes over the port."""
    place = DiscoveredNode(URL, "127.0.0.1", ProcessIdentity.of(supervisor.pid))
    assert endpoint_cache.load(OPTIONS, None) is None
    endpoint_cache.save([place], endpoints_of([URL]), OPTIONS, None)
    assert endpoint_cache.load(OPTIONS, None) == endpoints_of([URL])
    assert endpoint_cache.load(ClusterOptions("cluster.toml", "elsewhere"), None) is None
    with monkeypatch.context() as changed:
        changed.setenv("VAULTDB_DATA_DIR", "elsewhere")
        assert endpoint_cache.load(OPTIONS, None) is None
    supervisor.kill()
    os.waitid(os.P_PID, supervisor.pid, os.WEXITED | os.WNOWAIT)  # a zombie counts as not running
    assert endpoint_cache.load(OPTIONS, None) is None


@pytest.mark.usefixtures("_elsewhere")
def test_remote_endpoints_are_cached_for_a_minute(monkeypatch: pytest.MonkeyPatch) -> None:
    near, far = DiscoveredNode(URL, "127.0.0.1", None), DiscoveredNode("http://vault0:11000", "vault0", None)
    endpoint_cache.save([near, far], endpoints_of([near.url, far.url]), OPTIONS, None)
    assert endpoint_cache.load(OPTIONS, None) == endpoints_of([far.url]), "who has the port here is not known"
    now_ms = clock.wall_ms()
    for moved_ms in (-1_000, 61_000):
        monkeypatch.setattr(clock, "wall_ms", lambda moved_ms=moved_ms: now_ms + moved_ms)
        assert endpoint_cache.load(OPTIONS, None) is None
    monkeypatch.undo()


@pytest.mark.usefixtures("_elsewhere")
def test_a_changed_configuration_is_read_again() -> None:
    endpoint_cache.save(
        [DiscoveredNode("http://vault0:11000", "vault0", None)], endpoints_of(["http://vault0:11000"]), OPTIONS, None
    )
    assert endpoint_cache.load(OPTIONS, None) is not None
    Path("cluster.toml").write_text("# changed")
    assert endpoint_cache.load(OPTIONS, None) is None
