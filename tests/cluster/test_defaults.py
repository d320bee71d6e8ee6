"""Commands in a folder without a configuration, and `config init`, which writes one."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from vaultdb import config
from vaultdb.cli import Setting, cli
from vaultdb.cluster import defaults, preflight
from vaultdb.config import SecuritySettings
from vaultdb.errors import ConfigInvalid

Run = Callable[..., Result]


@pytest.fixture
def home(tmp_path: Path) -> Path:
    return tmp_path / "home"


@pytest.fixture
def run(home: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Run:
    """A function that runs `vaultdb` in an empty folder, as a user with a home directory."""
    home.mkdir()
    (tmp_path / "empty").mkdir()
    monkeypatch.chdir(tmp_path / "empty")
    monkeypatch.setattr("sys.argv", ["/usr/bin/vaultdb"])
    for name in [name for name in os.environ if name.startswith(("VAULTDB_", "XDG_"))]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("HOME", str(home))

    def call(*arguments: str) -> Result:
        return CliRunner(env={"COLUMNS": "200"}).invoke(cli, arguments, obj=Setting(), prog_name="vaultdb")

    return call


def reported_data_dir(result: Result) -> str:
    """Return the data directory in which `status` looked for a cluster."""
    assert result.exit_code == 1, result.stderr
    first, _how_to_start = result.stdout.splitlines()
    return first.removeprefix("Nothing is running on this machine with the data directory ").removesuffix(".")


def test_without_a_configuration_the_data_is_in_the_users_folder(
    run: Run, home: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Promise: the default data directory does not depend on the working directory, and every override takes effect."""
    assert reported_data_dir(run("status")) == f"{home}/.local/share/vaultdb"
    assert reported_data_dir(run("status", "--data", "here")) == f"{tmp_path}/empty/here"
    assert reported_data_dir(run("status", "--set", "data_dir=/srv/a")) == "/srv/a"
    monkeypatch.setenv("XDG_DATA_HOME", "relative/to/nothing")
    assert reported_data_dir(run("status")) == f"{home}/.local/share/vaultdb"
    monkeypatch.setenv("XDG_DATA_HOME", f"{tmp_path}/xdg")
    assert reported_data_dir(run("status")) == f"{tmp_path}/xdg/vaultdb"
    monkeypatch.setenv("VAULTDB_DATA_DIR", "/srv/b")
    assert reported_data_dir(run("status")) == "/srv/b"


def test_a_configuration_in_the_folder_is_used(run: Run, tmp_path: Path) -> None:
    (tmp_path / "empty" / "config").mkdir()
    path = tmp_path / "empty" / "config" / "local.toml"
    path.write_text(defaults.LOCAL.read_text())
    assert reported_data_dir(run("status")) == f"{tmp_path}/empty/data"
    path.write_text("nonsense")
    assert run("status").exit_code == 2
    path.unlink()
    path.symlink_to("nowhere.toml")
    assert "config/local.toml: the file cannot be read" in run("status").stderr


def test_a_missing_home_directory_is_reported_with_a_remedy(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    """Service accounts often have no home directory."""
    monkeypatch.setenv("HOME", "/nonexistent")
    for refused in (run("start", "--detach"), run("status"), run("config", "init", "a.toml")):
        assert refused.exit_code == 2
        assert "no home directory" in refused.stderr
        assert "--data DIR" in refused.stderr
    assert reported_data_dir(run("status", "--data", "/srv/a")) == "/srv/a"
    monkeypatch.setenv("VAULTDB_DATA_DIR", "/srv/b")
    assert reported_data_dir(run("status")) == "/srv/b"
    assert "/srv/b" in run("config", "init").stdout


def test_config_init_writes_the_default_configuration(run: Run, home: Path) -> None:
    """Promise: the written file points to the same data as the default configuration, and keeps all its comments."""
    written = run("config", "init")
    assert written.exit_code == 0, written.stderr
    assert written.stdout.endswith("To start the cluster: vaultdb start\n")
    assert str(home) in written.stdout
    assert config.load("config/local.toml", environment={}) == defaults.load()
    comments = Path("config/local.toml").read_text().count("#")
    assert comments == defaults.LOCAL.read_text().count("#")


def test_config_init_writes_any_path(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    place = '/srv/\N{GRINNING FACE} "a"\\b\x7f\n'
    monkeypatch.setenv("VAULTDB_DATA_DIR", place)
    assert run("config", "init").exit_code == 0
    assert str(config.load("config/local.toml", environment={}).data_path) == place


@pytest.mark.parametrize("hosts", [[], ["--hosts", "a,b,c"]], ids=["here", "hosts"])
def test_config_init_overwrites_nothing_unless_forced(run: Run, hosts: list[str]) -> None:
    """This applies to a file, a dangling symlink and a directory."""
    path = Path("my cluster.toml")
    path.write_text("mine")
    refused = run("config", "init", str(path), *hosts)
    assert (refused.exit_code, path.read_text()) == (2, "mine")
    assert refused.stderr.startswith("Error: my cluster.toml: the file already exists")
    assert run("config", "init", str(path), "--force", *hosts).exit_code == 0
    assert "--config 'my cluster.toml'" in run("config", "init", str(path), "--force", *hosts).stdout
    assert config.load(path, environment={}).nodes
    Path("link").symlink_to("elsewhere")
    assert run("config", "init", "link", *hosts).exit_code == 2
    assert not Path("elsewhere").exists()
    assert run("config", "init", ".", "--force", *hosts).exit_code == 1


def test_config_init_for_hosts_uses_production_settings(run: Run) -> None:
    written = run("config", "init", "--hosts", "vault0.internal, 10.0.0.7,[fd00::7]")
    assert written.exit_code == 0, written.stderr
    assert written.stdout.splitlines()[1:] == [
        "  vault0.internal: vaultdb node --id 0 --config config/production.toml",
        "  10.0.0.7: vaultdb node --id 1 --config config/production.toml",
        "  fd00::7: vaultdb node --id 2 --config config/production.toml",
    ]
    loaded = config.load("config/production.toml", environment={})
    assert [(node.id, node.name, node.host) for node in loaded.nodes] == [
        (0, "node0", "vault0.internal"),
        (1, "node1", "10.0.0.7"),
        (2, "node2", "fd00::7"),
    ]
    delivered = config.load(defaults.PRODUCTION, environment={})
    assert config.with_nodes(delivered, loaded.nodes, "test") == loaded
    assert delivered.nodes[0].http_port == loaded.nodes[0].http_port


def test_config_init_makes_a_secure_cluster_and_says_what_to_copy_where(run: Run) -> None:
    """Promise: the instructions copy each private key only to its own host, and only the owner can read the keys."""
    written = run("config", "init", "--hosts", "vault0,10.0.0.7", "--secure")
    assert written.exit_code == 0, written.stderr
    assert written.stdout.splitlines()[3:] == [
        "First copy the certificates and keys, keeping their paths relative to the configuration file:",
        "  every host, first: config/keys/ca.crt config/keys/peers",
        "  vault0: config/keys/node0.crt config/keys/node0.key config/keys/node0.peer-key",
        "  10.0.0.7: config/keys/node1.crt config/keys/node1.key config/keys/node1.peer-key",
        "  the monitor's host: config/keys/monitor.crt config/keys/monitor.key",
        "  clients: config/keys/ca.crt, for --cacert or the variable VAULTDB_CACERT",
        "Keep config/keys/ca.key, which signs new certificates, and do not copy it anywhere.",
        "On each host, these files must belong to the user that runs the node and the monitor.",
        "Also keep the root token, config/keys/token, which has all rights. Create other tokens with"
        " `vaultdb token create`.",
    ]
    keys = Path("config/keys")
    assert all(path.stat().st_mode & 0o077 == 0 for path in keys.glob("*key"))
    assert keys.stat().st_mode & 0o077 == 0
    text = Path("config/production.toml").read_text()
    assert "in the clear" not in text
    loaded = config.load("config/production.toml", environment={})
    for node in loaded.nodes:
        preflight.check_keys(loaded.node(node.id))
    (keys / "node1.peer-key").unlink()
    with pytest.raises(
        ConfigInvalid, match=r"node1\.peer-key: the key file cannot be read.*use `vaultdb config keys node1`"
    ):
        preflight.check_keys(loaded.node(1))


def test_config_init_makes_keys_for_this_machine(run: Run) -> None:
    assert run("config", "init", "--secure").exit_code == 0
    loaded = config.load("config/local.toml", environment={})
    assert replace(loaded, security=SecuritySettings()) == defaults.load()
    preflight.check_keys(loaded.node(4))


def test_config_keys_refuses_invalid_requests(run: Run) -> None:
    assert "security.cert_file is not set" in run("config", "keys").stderr
    assert run("config", "init", "--secure").exit_code == 0
    assert "has no node 'node9'; specify its host with --host" in run("config", "keys", "node9").stderr
    assert run("config", "keys", "node9", "--host", "vault9").exit_code == 0
    assert "exactly one NODE" in run("config", "keys", "--host", "vault9").stderr
    Path("config/keys/ca.key").write_text("no key")
    assert "cannot load the CA certificate" in run("config", "keys").stderr


def test_certificates_get_further_names_without_new_peer_keys(run: Run) -> None:
    assert run("config", "init", "--secure").exit_code == 0
    peer_keys = [Path("config/keys", name) for name in ("peers", "node0.peer-key")]
    before = [path.read_text() for path in peer_keys]
    names = ("--alt-name", "db.example.com", "--alt-name", "192.0.2.7")
    assert run("config", "keys", "--certificates-only", *names).exit_code == 0
    assert [path.read_text() for path in peer_keys] == before
    command = ["openssl", "x509", "-noout", "-ext", "subjectAltName", "-in", "config/keys/node0.crt"]
    assert "DNS:db.example.com, IP Address:192.0.2.7" in subprocess.check_output(command, text=True)
    assert "without a port" in run("config", "keys", "--alt-name", "db:11000").stderr
    assert "cannot be combined" in run("config", "keys", "--new-authority", *names).stderr


@pytest.mark.parametrize(("days", "is_refused"), [(5, False), (-0.01, True)])
def test_config_keys_advises_a_new_ca_if_the_old_one_expires(
    days: float, is_refused: bool, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert run("config", "init", "--secure").exit_code == 0
    with monkeypatch.context() as patch:
        patch.setattr("vaultdb.cluster.provisioning.authority._AUTHORITY_DAYS", days)
        assert run("config", "keys", "--new-authority").exit_code == 0
    done = run("config", "keys", "node0")
    assert (done.exit_code != 0, "--new-authority" in done.stderr) == (is_refused, True)
    assert run("config", "keys", "--new-authority").exit_code == 0
    assert run("config", "keys", "node0").stderr == ""


def test_a_second_ca_is_trusted_alongside_the_first(run: Run) -> None:
    """Certificates from both authorities are valid during the changeover."""
    assert run("config", "init", "--secure").exit_code == 0
    ca_file, before = Path("config/keys/ca.crt"), Path("config/keys/node0.crt").read_text()
    assert run("config", "keys", "--new-authority").exit_code == 0
    assert ca_file.read_text().count("BEGIN CERTIFICATE") == 2
    assert run("config", "keys", "node0").exit_code == 0
    for certificate in (before, Path("config/keys/node0.crt").read_text()):
        Path("shown.crt").write_text(certificate)
        command = ["openssl", "verify", "-CAfile", str(ca_file), "shown.crt"]
        assert subprocess.run(command, capture_output=True, text=True).stdout == "shown.crt: OK\n"


@pytest.mark.parametrize("hosts", ["", "a,", "a,b,a", "http://a", "a:11000", 'a",b'])
def test_config_init_refuses_invalid_hosts(run: Run, hosts: str) -> None:
    refused = run("config", "init", "--hosts", hosts)
    assert refused.exit_code == 2
    assert refused.stderr.startswith("Error: --hosts: ")
    assert refused.stderr.count("\n") == 1
    assert not Path("config").exists()
