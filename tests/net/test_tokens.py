"""Programs find their token in environment variables and files."""

from __future__ import annotations

import stat
from pathlib import Path

import pytest

from vaultdb.cluster.provisioning.authority import CertificateAuthority
from vaultdb.errors import ConfigInvalid
from vaultdb.net import tokens
from vaultdb.net.tls import Trust


@pytest.fixture(autouse=True)
def empty_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv(tokens.VARIABLE, raising=False)
    monkeypatch.delenv(tokens.FILE_VARIABLE, raising=False)


def test_a_token_comes_from_the_variable_or_the_given_or_configured_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    configured, named = tmp_path / "root.token", tmp_path / "mine"
    digest = tokens.ensure_root_token(configured)
    with tokens.new_file(named) as file:
        file.write("vault_mine\n")
    assert tokens.find() == ""
    assert tokens.digest_of(tokens.find(str(configured))) == digest
    assert stat.S_IMODE(configured.stat().st_mode) == 0o600
    monkeypatch.setenv(tokens.FILE_VARIABLE, str(named))
    assert tokens.find(str(configured)) == "vault_mine"
    monkeypatch.setenv(tokens.VARIABLE, " vault_said\n")
    assert tokens.find(str(configured)) == "vault_said"
    assert tokens.checked("vault_given\r\n") == "vault_given"


def test_token_file_errors_are_reported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Promise: the error message gives the cause and the remedy, and never contains the token."""
    path = tmp_path / "token"
    assert tokens.find(str(path)) == "", "a configured file is for those who have it"
    monkeypatch.setenv(tokens.FILE_VARIABLE, str(path))
    with pytest.raises(ConfigInvalid, match="cannot be read"):
        tokens.find()
    path.write_text("vault_secret")
    path.chmod(0o640)
    with pytest.raises(ConfigInvalid, match="chmod 600") as refused:
        tokens.find()
    path.chmod(0o600)
    assert tokens.find() == "vault_secret"
    path.write_text("vault_secret and more")
    with pytest.raises(ConfigInvalid, match="empty or malformed") as unusable:
        tokens.find()
    assert "secret" not in f"{refused.value}{unusable.value}"


@pytest.mark.parametrize(("mode", "is_accepted"), [(0o400, True), (0o440, True), (0o444, False), (0o460, False)])
def test_the_group_may_read_a_mounted_secret(tmp_path: Path, mode: int, is_accepted: bool) -> None:
    path = tmp_path / "token"
    path.write_text("vault_secret")
    path.chmod(mode)
    if is_accepted:
        assert tokens.find(str(path)) == "vault_secret"
    else:
        with pytest.raises(ConfigInvalid, match="mode 0440"):
            tokens.find(str(path))


def test_a_token_file_is_never_overwritten_or_left_partly_written(tmp_path: Path) -> None:
    path = tmp_path / "token"
    digest = tokens.ensure_root_token(path)
    assert tokens.ensure_root_token(path) == digest, "it is made once"
    with pytest.raises(ConfigInvalid, match="only copy"), tokens.new_file(path):
        pass
    assert tokens.ensure_root_token(path) == digest
    with pytest.raises(RuntimeError), tokens.new_file(tmp_path / "other"):
        raise RuntimeError
    assert not (tmp_path / "other").exists()


def test_credentials_may_be_named_with_a_tilde(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.delenv(tokens.VARIABLE, raising=False)
    monkeypatch.setenv(tokens.FILE_VARIABLE, "~/token")
    with tokens.new_file(tmp_path / "token") as file:
        file.write("secret")
    CertificateAuthority.create(tmp_path / "ca.crt", "tests")
    assert tokens.find() == "secret"
    assert len(Trust("~/ca.crt").context().get_ca_certs()) == 1
