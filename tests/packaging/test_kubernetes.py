"""Runs the secure manifest on a simulation of kubelet: its volumes with their links and modes, and its probes."""

from __future__ import annotations

import contextlib
import http.client
import itertools
import os
import re
import shutil
import ssl
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import yaml

from bench.harness import cluster
from bench.harness.ports import free_ports
from tests.processes import PATIENCE_S

PROJECT = Path(__file__).parents[2]
MANUAL = (PROJECT / "docs/operating/containers.md").read_text(encoding="utf-8")
PROBES = ("startupProbe", "livenessProbe", "readinessProbe")
_UPDATES = itertools.count()

wait_until = partial(cluster.wait_until, poll_ms=250)
"""Each poll costs the pods several TLS handshakes."""


def manifest(name: str) -> list[Any]:
    return list(yaml.safe_load_all((PROJECT / "packaging" / "container" / name).read_text(encoding="utf-8")))


def test_the_secure_manifest_only_adds_the_keys_and_https() -> None:
    """The checks of the plain manifest in test_container.py therefore hold for both."""
    secure = manifest("kubernetes-secure.yaml")
    pod = secure[-1]["spec"]["template"]["spec"]
    (container,) = pod["containers"]
    assert [container[probe]["httpGet"].pop("scheme") for probe in PROBES] == ["HTTPS"] * 3
    (keys,) = [volume for volume in pod["volumes"] if "secret" in volume]
    assert f"create secret generic {keys['secret']['secretName']} " in MANUAL
    pod["volumes"].remove(keys)
    container["volumeMounts"].remove({"name": keys["name"], "mountPath": "/etc/vaultdb/keys"})
    assert secure == manifest("kubernetes.yaml")


def project(volume: Path, files: Iterable[Path], mode: int) -> None:
    """Write or update a volume as kubelet does: fill a new directory, switch `..data` to it, and delete the old one."""
    before = list(volume.glob("..2026_*"))
    current = volume / f"..2026_01_01_00_00_00.{next(_UPDATES)}"
    current.mkdir(parents=True)
    for file in files:
        shutil.copyfile(file, current / file.name)
        (current / file.name).chmod(mode)
    (volume / "..data_tmp").symlink_to(current.name)
    (volume / "..data_tmp").replace(volume / "..data")
    for file in current.iterdir():
        if not (volume / file.name).is_symlink():
            (volume / file.name).symlink_to(f"..data/{file.name}")
    for directory in before:
        shutil.rmtree(directory)


class Pod:
    """A pod of the StatefulSet. Its file system is the directory `root`, and `host` serves as both its name and
    its IP.
    """

    def __init__(self, root: Path, ordinal: int, host: str, http_port: int) -> None:
        self._spec = manifest("kubernetes-secure.yaml")[-1]["spec"]["template"]["spec"]
        (self._container,) = self._spec["containers"]
        self._root = root
        self._address = host, http_port
        self._mounts = {one["name"]: root / one["mountPath"][1:] for one in self._container["volumeMounts"]}
        for path in self._mounts.values():
            path.mkdir(parents=True, exist_ok=True)
        self._environment = {
            "PATH": f"{Path(sys.executable).parent}:{os.defpath}",
            "PYTHONPATH": str(PROJECT),
            "HOSTNAME": f"vaultdb-{ordinal}",
            "HOME": str(self._mounts["data"]),
            "TMPDIR": str(self._mounts["tmp"]),
            "VAULTDB_DATA_DIR": str(self._mounts["data"]),
            "VAULTDB_PORT": "tcp://10.0.0.1:11000",
        }
        self._process: subprocess.Popen[bytes] | None = None

    def update_volumes(self, office: Path) -> None:
        """Mount the files of `office` that the manual puts into the ConfigMap and the Secret."""
        (patterns,) = set(re.findall(r"'--from-file=%s ' (.+?)\)", MANUAL))
        for volume in self._spec["volumes"]:
            if "configMap" in volume:
                project(self._mounts[volume["name"]], [office / "production.toml"], 0o644)
            elif "secret" in volume:
                files = [file for pattern in patterns.split() for file in office.glob(pattern)]
                assert "ca.key" not in [file.name for file in files]
                project(self._mounts[volume["name"]], files, volume["secret"]["defaultMode"])

    def start(self) -> None:
        command = [word.replace("/etc/", f"{self._root}/etc/") for word in self._container["command"]]
        command[-1] = command[-1].replace("0.0.0.0", self._address[0])  # These pods share one network namespace.
        with (self._root / "log").open("ab") as log:
            self._process = subprocess.Popen(command, env=self._environment, cwd=self._root, stdout=log, stderr=log)

    def stop(self) -> int | None:
        if self._process is None:
            return None
        self._process.terminate()
        return self._process.wait(PATIENCE_S)

    @property
    def log(self) -> str:
        return (self._root / "log").read_text()

    def execute(self, *arguments: str) -> str:
        """Run a command as `kubectl exec` does."""
        command = ["vaultdb", *arguments, "--config", f"{self._root}/etc/vaultdb/production.toml"]
        done = subprocess.run(command, env=self._environment, cwd=self._root, capture_output=True, text=True)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def passes_probes(self) -> bool:
        assert self._process is not None
        assert self._process.poll() is None, self.log
        return all(self._passes(self._container[probe]["httpGet"]) for probe in PROBES)

    def _passes(self, probe: dict[str, str]) -> bool:
        assert probe["scheme"] == "HTTPS"
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        connection = http.client.HTTPSConnection(*self._address, context=context, timeout=PATIENCE_S)
        with contextlib.closing(connection), contextlib.suppress(OSError):
            connection.request("GET", probe["path"], headers={"User-Agent": "kube-probe/1.31", "Accept": "*/*"})
            return 200 <= connection.getresponse().status < 400
        return False

    def certificate(self) -> str:
        return ssl.get_server_certificate(self._address)


def administer(office: Path, *arguments: str) -> None:
    subprocess.run([sys.executable, PROJECT / "launcher.py", *arguments], cwd=office, check=True, capture_output=True)


@pytest.fixture
def pods(tmp_path: Path) -> Iterator[list[Pod]]:
    """Three pods on free ports. `tmp_path` has the configuration and the keys, as the manual creates them."""
    hosts = [f"127.0.0.{2 + ordinal}" for ordinal in range(3)]
    administer(tmp_path, "config", "init", "--hosts", ",".join(hosts), "--secure", "production.toml")
    port, file = free_ports(3), tmp_path / "production.toml"
    file.write_text(re.sub(r"_port = 1([123])000", lambda m: f"_port = {port + int(m[1]) - 1}", file.read_text()))
    with tempfile.TemporaryDirectory(prefix="vdb") as roots, contextlib.ExitStack() as cleanup:  # short socket paths
        pods = [Pod(Path(roots, str(ordinal)), ordinal, host, port) for ordinal, host in enumerate(hosts)]
        for pod in pods:
            cleanup.callback(pod.stop)
        yield pods


@pytest.mark.system
@pytest.mark.long
def test_pods_start_renew_their_keys_and_are_restarted(pods: list[Pod], tmp_path: Path) -> None:
    for pod in pods:
        pod.update_volumes(tmp_path)
        pod.start()
    wait_until(lambda: all(pod.passes_probes() for pod in pods), "all pods are ready")
    pods[0].execute("put", "k", "v")

    administer(tmp_path, "config", "keys", "--config", "production.toml")
    renewed = [(tmp_path / f"keys/node{ordinal}.crt").read_text() for ordinal in range(len(pods))]
    for pod in pods:
        pod.update_volumes(tmp_path)
    wait_until(lambda: [pod.certificate() for pod in pods] == renewed, "the new certificates are in use")
    wait_until(
        lambda: all("the new key of this node is registered" in pod.log for pod in pods), "the new keys are known"
    )

    pods[0].execute("kill", "node0", "api")  # the supervisor starts it again, with the paths that it has read before
    wait_until(pods[0].passes_probes, "the api runs again")
    for pod in reversed(pods):
        assert pod.stop() == 0
        pod.start()
        wait_until(pod.passes_probes, "the pod is ready again")
    assert [pod.certificate() for pod in pods] == renewed
    assert pods[1].execute("get", "k") == "v\n"
