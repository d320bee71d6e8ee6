"""The options that a process repeats when its messages suggest a command."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from vaultdb.runtime import command_line


def test_commands_find_the_cluster_from_any_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Planted bug: the `restart node2` command on the monitor's page starts nothing, because it refers to another
    cluster.
    """
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(
        sys, "argv", ["launcher.py", "start", "--detach", "--config", "my.toml", "--data=/srv/v", "--set", "a.b=c"]
    )
    assert command_line.options() == ("--config", str(tmp_path / "my.toml"), "--data", "/srv/v", "--set", "a.b=c")


def test_the_working_directory_and_the_environment_become_options(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "config").mkdir()
    (tmp_path / "config/local.toml").touch()
    monkeypatch.setenv("VAULTDB_DATA_DIR", "/srv/v")
    monkeypatch.setattr(sys, "argv", [".venv/bin/vaultdb", "start"])
    assert command_line.options() == ("--config", str(tmp_path / "config/local.toml"), "--data", "/srv/v")
    assert command_line.absolute_program() == (str(tmp_path / ".venv/bin/vaultdb"),)
    monkeypatch.setattr(sys, "argv", ["/usr/bin/vaultdb", "start"])
    assert command_line.absolute_program() == ("vaultdb",)


def test_a_non_utf_8_path_can_appear_in_an_error_message(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "argv", ["vaultdb", "monitor", "--config", "/srv/\udcff.toml"])
    assert command_line.options() == ("--config", "/srv/?.toml")
