"""Variants of the clusters for tests of encryption and key management."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

from bench.harness.cluster import DEFAULT_PORTS, ROOT, LocalCluster
from bench.harness.hosts import HostCluster
from vaultdb import config
from vaultdb.cluster.provisioning import credentials
from vaultdb.net import tokens
from vaultdb.net.tls import Trust

TLS = {"cert_file": "keys/{name}.crt", "key_file": "keys/{name}.key", "ca_file": "keys/ca.crt"}
CURVE = {"peer_key_file": "keys/{name}.peer-key", "peers_file": "keys/peers"}


class EncryptedCluster(LocalCluster):
    """A local cluster with TLS, CURVE or both, but without tokens.

    `files` maps fields of [security] to paths relative to the cluster's directory. The keys and certificates are
    generated.
    """

    def __init__(self, nodes: int, files: dict[str, str], settings: dict[str, str] | None = None) -> None:
        super().__init__(nodes, settings=settings)
        every = {f"security.{name}": f"{self.directory}/{file}" for name, file in (TLS | CURVE).items()}
        credentials.generate(
            config.load(self.config_path, overrides=[f"{name}={file}" for name, file in every.items()])
        )
        self._settings += self.settings_with(files)
        self.trust = Trust(every["security.ca_file"]) if "cert_file" in files else None

    @property
    def settings(self) -> list[str]:
        """The `--set` options that every launcher command for this cluster needs."""
        return self._settings

    def settings_with(self, files: dict[str, str]) -> list[str]:
        return [part for name, file in files.items() for part in ("--set", f"security.{name}={self.directory}/{file}")]


class SecureHostCluster(HostCluster):
    """A cluster that is secured with `config init --secure`, and in which each host gets only its own keys.

    The directory `host<id>` is a host's /etc/vaultdb. The configuration and keys are created in `admin_dir`, where the
    CA's key stays. The first `founders` hosts are the initial members. The others have only the configuration, until
    `start_joining`.
    """

    def __init__(self, nodes: int = 5, *, founders: int | None = None) -> None:
        super().__init__(nodes, founders=founders)
        self.admin_dir = self.directory / "admin"
        self.admin_dir.mkdir()
        addresses = ",".join(self.network.address(node) for node in self.founders)
        output = self.administer("config", "init", "production.toml", "--hosts", addresses, "--secure")
        self.copy_keys(output, *self.founders)
        self._use_credentials(self.admin_dir / "keys")
        for node in range(nodes):
            text = (self.admin_dir / "production.toml").read_text(encoding="utf-8")
            text = text.replace('data_dir = "/var/lib/vaultdb"', f'data_dir = "{self.directory}"')
            self.config_of(node).write_text(text, encoding="utf-8")

    def administer(self, *arguments: str, at: Path | None = None) -> str:
        """Run a `vaultdb` command in `admin_dir`, or in the directory `at`, and return its output."""
        command = [sys.executable, str(ROOT / "launcher.py"), *arguments]
        return subprocess.run(command, cwd=at or self.admin_dir, check=True, capture_output=True, text=True).stdout

    def copy_keys(self, output: str, *nodes: int) -> None:
        """Copy key files to `nodes` (default: all), following the instructions in the `output` of a command."""
        for place, files in re.findall(r"^  (.+): (keys/.*)$", output, re.MULTILINE):
            for node in nodes or range(self.nodes):
                if place in ("every host, first", self.network.address(node)):
                    for file in files.split():
                        copied = self.host_directory(node) / file
                        copied.parent.mkdir(parents=True, exist_ok=True)
                        shutil.copy(self.admin_dir / file, copied)

    def start_joining(self, node: int, token: str) -> None:
        """Start a new node with a join token, as an operator would on its host, and return at once."""
        address, seed = self.network.address(node), f"https://{self.network.address(0)}:{DEFAULT_PORTS['http']}"
        ports = [part for kind, port in DEFAULT_PORTS.items() for part in (f"--{kind}-port", str(port))]
        os.environ[tokens.VARIABLE] = token
        try:
            name = ("--name", f"node{node}", "--host", address)
            self.run(node, "--config", str(self.config_of(node)), "--join", seed, *name, *ports)
        finally:
            del os.environ[tokens.VARIABLE]

    def host_directory(self, node: int) -> Path:
        return self.directory / f"host{node}"

    def config_of(self, node: int) -> Path:
        directory = self.host_directory(node)
        directory.mkdir(exist_ok=True)
        return directory / "production.toml"

    def host_of(self, node: int) -> str:
        return self.network.address(node)

    def ports(self, _node: int) -> dict[str, int]:
        return dict(DEFAULT_PORTS)
