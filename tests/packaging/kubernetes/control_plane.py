"""The first process in the cluster's namespaces, which ends all others by ending. The argument is its directory.

It runs until its standard input is closed, and creates the file `ready` once the API server can be used.
"""

from __future__ import annotations

import json
import os
import secrets
import select
import subprocess
import sys
import threading
from pathlib import Path

from tests.packaging.kubernetes import network
from tests.packaging.kubernetes.api import HOST, PORT, Api
from tests.packaging.kubernetes.kubelet import TICK_S, Kubelet
from vaultdb.cli.first_process import fork_if_pid_1
from vaultdb.cluster.provisioning.authority import CertificateAuthority

_CONTROLLERS = (
    "statefulset,deployment,replicaset,job,endpointslice,disruption,garbagecollector,namespace,serviceaccount,"
    "root-ca-cert-publisher,persistentvolume-binder,pvc-protection"
)
"""The controllers that watch over machines are left out, because no real kubelet reports on them."""


def _start(command: str) -> None:
    """Start a server. On a busy host it may give up and exit, but after the third time, this process exits too."""

    def run() -> None:
        path = Path(f"{command.split()[0]}.log")
        with path.open("wb") as log:
            for _ in range(3):
                subprocess.run(command.split(), stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        raise ChildProcessError(f"{path.stem} has exited: {path.read_text()[-1000:]}")

    threading.Thread(target=run, daemon=True).start()


def _write_credentials(directory: Path, token: str) -> None:
    authority = CertificateAuthority.create(directory / "ca.crt", "kubernetes")
    authority.issue(directory / "server.crt", directory / "server.key", "kubernetes", [HOST])
    (directory / "tokens.csv").write_text(f"{token},admin,admin,system:masters\n")
    server = {"server": f"https://{HOST}:{PORT}", "certificate-authority": "ca.crt"}
    kubeconfig = {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "test", "cluster": server}],
        "users": [{"name": "test", "user": {"token": token}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "current-context": "test",
    }
    (directory / "kubeconfig").write_text(json.dumps(kubeconfig))
    (directory / "kubeconfig").chmod(0o600)


def _exit_with_thread(arguments: threading.ExceptHookArgs) -> None:
    threading.__excepthook__(arguments)
    os._exit(1)


def main(directory: Path) -> None:
    fork_if_pid_1()  # A container cannot end until the orphans of its timed-out hooks and probes have been reaped.
    threading.excepthook = _exit_with_thread
    os.umask(0o022)
    os.chdir(directory)
    for path in ("containers", "etcd"):
        os.mkdir(path)
    for path in ("/run", "etcd"):  # `ip netns` writes to /run, and etcd must not wait for a busy disk.
        subprocess.run(["mount", "-t", "tmpfs", "-o", "mode=700", "tmpfs", path], check=True)
    network.set_up()
    token = secrets.token_hex()
    _write_credentials(directory, token)
    _start("etcd --data-dir etcd")
    _start(
        f"kube-apiserver --etcd-servers http://127.0.0.1:2379 --bind-address {HOST} --advertise-address {HOST}"
        f" --secure-port {PORT} --service-cluster-ip-range {network.SERVICES} --tls-cert-file server.crt"
        " --tls-private-key-file server.key --token-auth-file tokens.csv --authorization-mode RBAC"
        " --service-account-issuer https://kubernetes.default.svc --service-account-key-file server.crt"
        " --service-account-signing-key-file server.key --disable-admission-plugins TaintNodesByCondition"
    )
    api = Api(directory / "ca.crt", token)
    api.request("GET", "/readyz")
    common = "--kubeconfig kubeconfig --leader-elect=false --secure-port 0"
    _start(f"kube-scheduler {common}")
    _start(
        f"kube-controller-manager {common} --controllers {_CONTROLLERS} --root-ca-file ca.crt"
        " --pvclaimbinder-sync-period 2s"
    )
    kubelet = Kubelet(api, directory)
    Path("ready").touch()
    while not select.select([sys.stdin], [], [], TICK_S)[0]:
        kubelet.update()


if __name__ == "__main__":
    main(Path(sys.argv[1]))
