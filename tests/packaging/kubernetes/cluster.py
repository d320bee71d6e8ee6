"""Starts a Kubernetes cluster, and runs `helm`, `kubectl` and other commands against it."""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from bench.harness.cluster import wait_until
from tests.packaging.kubernetes.kubelet import PROJECT

_TOOLS = f"{sys.prefix}/helm/bin:{sys.prefix}/kubernetes/bin"
PATH = f"{_TOOLS}:{Path(sys.executable).parent}:{os.environ['PATH']}:/usr/sbin:/sbin"
PATIENCE_S = 600
_PROGRAMS = (
    "helm",
    "kubectl",
    "kube-apiserver",
    "kube-controller-manager",
    "kube-scheduler",
    "etcd",
    "ip",
    "nft",
    "curl",
)


def require(*programs: str) -> None:
    if missing := [name for name in programs if shutil.which(name, path=PATH) is None]:
        pytest.skip(f"{', '.join(missing)} not found (make tools installs Helm, make release-tools the rest)")


@contextlib.contextmanager
def running(directory: Path) -> Iterator[Kubernetes]:
    if os.geteuid() != 0:
        pytest.skip("only root can create namespaces")
    require(*_PROGRAMS)
    isolate = ["unshare", "--net", "--mount", "--pid", "--mount-proc", "--kill-child"]
    command = [*isolate, sys.executable, "-u", "-m", "tests.packaging.kubernetes.control_plane", str(directory)]
    with (
        (directory / "kubelet.log").open("wb") as log,
        subprocess.Popen(
            command, cwd=PROJECT, env={"PATH": PATH}, stdin=subprocess.PIPE, stdout=log, stderr=log
        ) as process,
    ):
        try:
            kubernetes = Kubernetes(directory, process)
            kubernetes.wait_until((directory / "ready").exists, "the API server answers")
            yield kubernetes
        finally:
            process.kill()


class Kubernetes:
    """Commands run in the directory `office`, which has a link to `packaging`, and in the current `namespace`."""

    def __init__(self, directory: Path, process: subprocess.Popen[bytes]) -> None:
        self._directory, self._process = directory, process
        self.office, self.namespace = directory, "default"
        stand_in = f"{sys.executable} -P {Path(__file__).with_name('kubectl.py')} {directory} {process.pid}"
        (directory / "bin").mkdir()
        (directory / "bin/kubectl").write_text(
            f'#!/bin/sh\ncase $1 in exec | logs | port-forward) exec {stand_in} "$@" ;; esac\n'
            f'exec {shutil.which("kubectl", path=PATH)} "$@"\n'
        )
        (directory / "bin/kubectl").chmod(0o755)

    @contextlib.contextmanager
    def new_namespace(self, name: str, *, machines: int) -> Iterator[None]:
        """Provide a namespace, and machines with 2 CPUs and 4 GiB each. The logs of its pods are printed at the end."""
        self.namespace, self.office = name, self._directory / name
        self.office.mkdir()
        (self.office / "packaging").symlink_to(PROJECT / "packaging")
        for number in range(machines):
            metadata = {"name": f"machine{number}", "labels": {"kubernetes.io/hostname": f"machine{number}"}}
            status = {"capacity": {"cpu": "2", "memory": "4Gi", "pods": "110"}}
            self.create({"apiVersion": "v1", "kind": "Node", "metadata": metadata, "status": status})
        self.run(f"kubectl create namespace {name} && kubectl config set-context --current --namespace {name}")
        self.wait_until(lambda: self.get("serviceaccounts")["items"], "the namespace has its account")
        try:
            yield
        finally:
            for path in [self._directory / "kubelet.log", *sorted(self._directory.glob(f"containers/{name}.*.log"))]:
                print(f"--- {path}", *path.read_text().splitlines()[-15:], sep="\n")
            print(self.run("kubectl get pods; kubectl get events --field-selector type=Warning"))
            self.run("kubectl delete statefulsets,deployments,jobs,pods,nodes --all --now")

    def run(self, script: str, *, stdin: str = "", succeeds: bool = True) -> str:
        """Run a shell script in the cluster's network, and return its output."""
        return self._enter(["--net", "bash", "-eo", "pipefail", "-c", script], stdin, succeeds=succeeds)

    def execute(self, pod: str, container: str, *command: str, succeeds: bool = True) -> str:
        """Run a program in a container, in place of `kubectl exec`, and return its output."""
        enter = json.loads((self._directory / f"containers/{self.namespace}.{pod}.{container}.exec").read_text())
        namespaces = ["--mount", f"--pid=/proc/{self._process.pid}/ns/pid_for_children"]
        return self._enter([*namespaces, *enter, *command], "", succeeds=succeeds)

    def log(self, pod: str, container: str) -> str:
        """Return the output of all containers that have had these names, in place of `kubectl logs`. `pod` may be a
        pattern.
        """
        return "".join(map(Path.read_text, self._directory.glob(f"containers/{self.namespace}.{pod}.{container}.log")))

    def get(self, what: str) -> Any:
        return json.loads(self.run(f"kubectl get {what} --output json"))

    def create(self, document: dict[str, Any]) -> None:
        self.run("kubectl create --filename -", stdin=json.dumps(document))

    def delete_pods(self, what: str, options: str = "") -> None:
        """Delete pods, and wait until they are gone.

        kubectl 1.34 can wait forever if a StatefulSet replaces a pod at once (issue 135562 of Kubernetes).
        """

        def ids(names: str) -> set[str]:
            return {*self.run(f"kubectl get pods {names} --output custom-columns=:metadata.uid --no-headers").split()}

        deleted = ids(what)
        self.run(f"kubectl delete pods {what} {options} --wait=false")
        self.wait_until(lambda: deleted.isdisjoint(ids("")), "the pods are gone")

    def wait_until(self, condition: Callable[[], object], what: str) -> None:
        def check() -> object:
            assert self._process.poll() is None, (self._directory / "kubelet.log").read_text()[-3000:]
            return condition()

        wait_until(check, what, within_ms=PATIENCE_S * 1000, poll_ms=5000)

    def _enter(self, arguments: list[str], stdin: str, *, succeeds: bool) -> str:
        variables = {"HOME": str(self._directory), "KUBECONFIG": str(self._directory / "kubeconfig")}
        done = subprocess.run(
            ["nsenter", f"--target={self._process.pid}", *arguments],
            input=stdin,
            env=variables | {"PATH": f"{self._directory}/bin:{PATH}", "image": "vaultdb"},
            cwd=self.office,
            capture_output=True,
            text=True,
            timeout=2 * PATIENCE_S,
        )
        assert (done.returncode == 0) == succeeds, f"{arguments[-1]}\n{done.stdout}{done.stderr}"
        return done.stdout if succeeds else done.stdout + done.stderr
