"""Tests that a URL is never mistaken for a local path, and that its password is never printed."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path

import click
import pytest
from click.testing import CliRunner

from tests.released.commands import commands_of
from vaultdb import Client
from vaultdb.cli import Setting, cli
from vaultdb.cli.paths import PATH, LocalPath
from vaultdb.client.admin import address_of
from vaultdb.errors import ConfigInvalid


def path_parameters() -> Iterator[tuple[str, click.Parameter]]:
    for name, command in commands_of(cli).items():
        for parameter in command.params:
            if isinstance(parameter.type, click.Path) or parameter.metavar in ("FILE", "[FILE]", "DIR", "DATA"):
                yield name, parameter


def test_every_parameter_that_names_a_path_refuses_urls() -> None:
    found = list(path_parameters())
    assert len(found) > 50
    assert [(name, one.name) for name, one in found if not isinstance(one.type, LocalPath)] == []


@pytest.mark.parametrize("url", ["s3://bucket/monday", "file:///monday", "me@host:/monday", "sftp://me:secret@host/a"])
@pytest.mark.parametrize("command", ["import", "export", "recover --from"])
def test_a_url_is_refused_before_anything_happens(
    command: str, url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    done = CliRunner().invoke(cli, [*command.split(), url, "--config", "none.toml"], obj=Setting())
    assert done.exit_code == 2
    assert "URLs and remote paths are not supported" in done.output
    assert "secret" not in done.output
    assert os.listdir() == []


@pytest.mark.parametrize("path", ["./s3://bucket", "/backups/2026-01-02T03:04:05", "03:04/a", "a:b", "-"])
def test_a_local_path_may_contain_colons(path: str) -> None:
    assert PATH.convert(path, None, None) == Path(path)


@pytest.mark.parametrize("arguments", [["{}"], ["import-redis", "a", "{}"], ["import", "{}"], ["bench", "{}"]])
def test_a_usage_error_does_not_repeat_a_password(arguments: list[str]) -> None:
    done = CliRunner().invoke(cli, [one.format("rediss://me:se/cr@et@cache") for one in arguments], obj=Setting())
    assert done.exit_code == 2
    assert "se/cr" not in done.output


@pytest.mark.parametrize(
    "url", ["http://me:secret@host", "me:secret@host:x", "http://me:secret/1@host", "me:secret,1@a"]
)
def test_an_invalid_node_address_is_reported_without_its_password(url: str) -> None:
    for parse in (Client, address_of):
        with pytest.raises(ConfigInvalid, match="a user name or password") as raised:
            parse(url)
        assert "secret" not in str(raised.value)


@pytest.mark.parametrize("command", ["backup", "backup verify", "restore"])
def test_a_dash_is_not_taken_for_a_file_name(command: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    done = CliRunner().invoke(cli, [*command.split(), "-"], obj=Setting())
    assert (done.exit_code, "standard input and output are not supported" in done.stderr) == (2, True)
    assert not list(tmp_path.iterdir())
