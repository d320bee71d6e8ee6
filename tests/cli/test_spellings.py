"""Tests of the usual ways to write a command or a path, and of how messages spell the commands that they suggest."""

from __future__ import annotations

import socket
import sys
import tempfile
from dataclasses import replace
from pathlib import Path

import pytest
from click.testing import CliRunner

from vaultdb import config
from vaultdb.cli import Setting, cli
from vaultdb.cli.admin import local_cluster
from vaultdb.cluster import defaults, preflight
from vaultdb.errors import ConfigInvalid, Unavailable
from vaultdb.runtime.command_line import spell


@pytest.fixture(autouse=True)
def _home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    (tmp_path / "home").mkdir()
    monkeypatch.chdir(tmp_path)


def run(line: str) -> str:
    return CliRunner().invoke(cli, line, obj=Setting(defaults.LOCAL)).output


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("--nodes 9", "--nodes 9: must be from 1 to 5"),
        ("--data x status", "Put options after the command"),
        ("-id node9 x", "there is no node 'node9'; the nodes are node0, "),
        ("--data y -id=node0 x", "DIRECTORY cannot be combined with --data"),
        ("logs 1 --data=~/x", "/home/x"),
    ],
)
def test_a_short_form_reaches_its_command(line: str, message: str) -> None:
    assert message in run(line)


@pytest.mark.parametrize("path", ["~/x", "$HOME/x", "${HOME}/x"])
def test_a_path_is_expanded_unless_it_exists_as_written(tmp_path: Path, path: str) -> None:
    (file := tmp_path / "c.toml").write_text(defaults.LOCAL.read_text().replace("../data", path))

    def places() -> set[Path]:
        return {
            config.load(file, environment={}).data_path,
            config.load(defaults.LOCAL, environment={"VAULTDB_DATA_DIR": path}).data_path,
            config.load(defaults.LOCAL, overrides=[f"monitor.history_dir={path}"]).history_path,
        }

    assert places() == {tmp_path / "home/x"}
    (tmp_path / path).mkdir(parents=True)
    assert places() == {tmp_path / path}


def test_a_data_directory_with_an_unknown_variable_is_refused() -> None:
    with pytest.raises(ConfigInvalid, match="unknown user or variable"):
        config.load(defaults.LOCAL, overrides=["data_dir=$NO_SUCH_VARIABLE/x"])


def test_advice_has_the_users_program_and_cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "argv", ["launcher.py", "restart", "node0", "--data", "x", "--set", "a=s3://b:secret@c"])
    assert f"`python3 launcher.py start --data {tmp_path}/x`" in run("restart node0 --data x")
    assert spell("cat f | vaultdb import -") == f"cat f | python3 launcher.py import - --data {tmp_path}/x"
    assert spell("  vaultdb token create a\n") == f"  python3 launcher.py token create a --data {tmp_path}/x\n"
    assert spell("Run on far: vaultdb rebuild a") == "Run on far: vaultdb rebuild a"
    assert spell("`vaultdb log verify` in /opt/vaultdb now") == "`python3 launcher.py log verify` in /opt/vaultdb now"


def test_start_does_not_list_the_redis_port_of_another_program(capsys: pytest.CaptureFixture[str]) -> None:
    loaded = config.load(defaults.LOCAL, environment={})
    with socket.create_server(("127.0.0.1", 0)) as other:
        port = other.getsockname()[1]
        loaded = replace(loaded, nodes=(replace(loaded.nodes[0], native_port=port),))
        local_cluster._announce(loaded, preflight.redis_port_faults(loaded), True, "")
    table, _, reason = capsys.readouterr().out.partition("node0 cannot listen on its Redis port")
    assert str(port) not in table
    assert f"{port}: Address already in use" in reason


def test_a_failed_demo_keeps_the_logs_that_it_names(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(loaded: config.Config, *_: object) -> None:
        (loaded.data_path / "launcher.log").write_text("the cause\n")
        raise Unavailable("see `vaultdb logs launcher`")

    monkeypatch.setattr(tempfile, "mkdtemp", lambda **_: str(tmp_path))
    monkeypatch.setattr(local_cluster, "start_detached", fail)
    output = CliRunner().invoke(cli, "demo --data x", obj=Setting(defaults.LOCAL, lambda: None)).output
    assert run(output.split("`")[1].removeprefix("vaultdb ")) == "the cause\n"


def test_config_keys_accepts_the_id_of_a_node() -> None:
    run("config init c.toml --secure")
    before = Path("keys/node1.crt").read_bytes()
    run("config keys 1 --config c.toml")
    assert Path("keys/node1.crt").read_bytes() != before
