"""Tests of the roles and tokens with which `restore` and `recover` start a cluster."""

from __future__ import annotations

import re
from collections.abc import Callable
from pathlib import Path

import pytest
from click.testing import CliRunner

from tests.maintenance.survivors import leave
from tests.maintenance.test_recover import LOG, back_up, config, recover
from vaultdb import limits
from vaultdb.api.auth import token_table
from vaultdb.api.auth.rate_limits import Limits
from vaultdb.api.auth.rights import Rights
from vaultdb.api.auth.token_table import AccessRole, AccessToken, TokenTable
from vaultdb.cli import Setting, cli
from vaultdb.config import Config
from vaultdb.storage.db.engine import Engine

__all__ = ["config"]

TRADER = AccessRole("trader", Rights(read=(b"prices/",)), Limits(writes=100))
ANN = AccessToken("ann", "a" * 64, TRADER.rights, 0, 1, "trader", Limits(written_bytes=0))
HOST = AccessToken("host", "b" * 64, Rights(read=(b"", b"a b"), may=frozenset({"metrics"})), 1 << 43, 1)
EXPIRED = AccessToken("expired", "c" * 64, TRADER.rights, 2, 1)
JOINING = AccessToken("joining", "d" * 64, Rights(may=frozenset({"join"})), 1 << 43, 1)

Run = Callable[..., tuple[str, TokenTable]]


@pytest.fixture(params=["recover", "restore"])
def run(request: pytest.FixtureRequest, config: Config, tmp_path: Path) -> Run:
    """A function that runs the command with some options, and returns its output and the new cluster's tokens."""
    source = leave(config, 3, LOG, applied=40).rename(tmp_path / "copy")
    engine = Engine(source / "db", config.storage)
    stored = token_table.encode(TokenTable([ANN, HOST, EXPIRED, JOINING], [TRADER]))
    engine.write({limits.TOKENS_KEY: (stored, 39)}, engine.position())
    engine.flush()
    engine.close()

    def call(*options: str) -> tuple[str, TokenTable]:
        if request.param == "recover":
            done = recover(config, source, *options)
        else:
            back_up(config, str(tmp_path / "b"), "--from", str(source))
            done = CliRunner().invoke(cli, ["restore", str(tmp_path / "b"), *options], obj=Setting(tmp_path / "c.toml"))
        assert done.exit_code == 0, done.output
        new = Engine(config.node(3).database_dir, config.storage)
        [value] = new.read([limits.TOKENS_KEY])
        new.close()
        return done.output, token_table.decode(None if value is None else value[0])

    return call


def test_roles_survive_and_the_output_says_which_tokens_to_recreate(run: Run) -> None:
    output, table = run()
    assert table == TokenTable([], [TRADER])
    assert re.findall(r"vaultdb token (.*)", re.sub(r"\d+s\b", "Ns", output)) == [
        "create ann --role trader",
        "limit ann --written-bytes 0",
        "create host --read '' --read 'a b' --may metrics --days Ns",
    ]


def test_tokens_are_kept_on_request_except_those_for_a_single_use(run: Run) -> None:
    output, table = run("--keep-tokens")
    assert table == TokenTable([ANN, HOST, EXPIRED], [TRADER])
    assert table.token("ann").limits == Limits(writes=100, written_bytes=0)
    assert "These tokens were kept: ann, host.\nWarning: later revocations" in output
