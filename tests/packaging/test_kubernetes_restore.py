"""Runs the procedures of docs/operating/kubernetes-backup.md against a real control plane."""

from __future__ import annotations

import json
import time

import pytest

from tests.documentation.pages import blocks
from tests.packaging.kubernetes.cluster import Kubernetes
from tests.packaging.test_kubernetes import PATIENT, check_members, kubernetes, restrict, secret, upgrade

__all__ = ["kubernetes"]

pytestmark = [pytest.mark.system, pytest.mark.long, pytest.mark.timeout(3600)]

INSTALL = f'helm install vaultdb packaging/helm --set image="$image" {PATIENT}'


def procedure(word: str, values: str = "replicas=3") -> str:
    """Return the block that contains `word`, with further values for Helm."""
    (text,) = [block.text for block in blocks("docs/operating/kubernetes-backup.md") if word in block.text]
    return text.replace("packaging/helm", f"packaging/helm {PATIENT} --set {values}")


class RecordingClient:
    """Writes through the Service, and records what the cluster has acknowledged."""

    def __init__(self, kubernetes: Kubernetes, *, secure: bool) -> None:
        self._kubernetes, self._secure = kubernetes, secure
        self.recorded: dict[str, str] = {}

    def request(self, path: str, options: str = "", token: str = "") -> str:
        kubernetes = self._kubernetes
        address = kubernetes.get("service vaultdb-client")["spec"]["clusterIP"]
        if self._secure:
            keys = secret(kubernetes, "vaultdb-keys")
            (kubernetes.office / "client-ca.crt").write_text(keys["ca.crt"])
            options += f" --cacert client-ca.crt -H 'Authorization: Bearer {token or keys['token'].strip()}'"
        curl = f"curl -fsS --retry 60 --retry-delay 2 --retry-all-errors --connect-to ::{address}: {options}"
        return kubernetes.run(f"{curl} 'http{'s' * self._secure}://localhost:11000{path}'")

    def write(self, prefix: str) -> int:
        values = {f"{prefix}/{number}": str(number) for number in range(50)} | {"latest": prefix}
        revision = json.loads(self.request("/key", f"-d '{json.dumps(values)}'"))["revision"]
        self.recorded = self.recorded | values
        return int(revision)

    def read(self) -> dict[str, str]:
        return {item["key"]: item["value"] for item in json.loads(self.request("/keys?limit=1000"))["keys"]}


def lose_everything(kubernetes: Kubernetes) -> None:
    kubernetes.run("helm uninstall vaultdb; kubectl delete pods --all --now; kubectl delete pvc -l app=vaultdb")


def test_backup_restore_and_recovery(kubernetes: Kubernetes) -> None:
    with kubernetes.new_namespace("restore", machines=3):
        restrict(kubernetes)
        kubernetes.run(f"{INSTALL} --set replicas=1")
        client = RecordingClient(kubernetes, secure=True)
        client.write("saved")
        assert "intact: 51 keys" in kubernetes.run(procedure("port-forward"))
        upgrade(kubernetes, "--set restore.id=early,restore.from=upload", succeeds=False)
        assert "cannot begin while the nodes run" in kubernetes.log("vaultdb-before-*", "hook")
        lose_everything(kubernetes)
        kubernetes.run("kubectl delete secret vaultdb-keys vaultdb-tokens")

        # The first attempt gets a truncated file, and is then replaced.
        restore = procedure("from=upload")
        kubernetes.run("head -c 3000 backup.tar >cut.tar")
        assert "Error: the upload" in kubernetes.run(restore.replace("<backup.tar", "<cut.tar"), succeeds=False)
        assert "The restore monday is finished" in (output := kubernetes.run(restore)), output
        check_members(kubernetes, 3)
        assert client.read() == client.recorded
        client.request("/status", token=secret(kubernetes, "vaultdb-tokens")["monitor.token"])

        # The value is still set when two volumes are lost, and they stay empty.
        revision = client.write("restored")
        assert revision > 1_000_000_000
        kubernetes.wait_until(lambda: has_applied(kubernetes, "vaultdb-2", revision), "the survivor has the write")
        kubernetes.run("kubectl delete pvc data-vaultdb-{0,1} --wait=false")
        kubernetes.delete_pods("vaultdb-{0,1}", "--now")
        kubernetes.wait_until(lambda: "existing cluster" in kubernetes.log("vaultdb-1", "node"), "an empty node runs")
        assert "The restore wednesday is finished" in (output := kubernetes.run(procedure("from=volumes"))), output
        assert "Recovering from node2" in output
        check_members(kubernetes, 3)
        assert client.read() == client.recorded
        assert client.write("recovered") > revision + 1_000_000_000
        client.request("/status", token=secret(kubernetes, "vaultdb-tokens")["node.token"])
        assert "node2.old-" in kubernetes.execute("vaultdb-2", "node", "ls", "/var/lib/vaultdb")


def has_applied(kubernetes: Kubernetes, pod: str, revision: int) -> bool:
    request = 'curl -s --cacert ca.crt -H "Authorization: Bearer $(cat token)" https://localhost:11000/status'
    status = json.loads(kubernetes.execute(pod, "node", "sh", "-c", f"cd /etc/vaultdb/keys && {request}"))
    return (status.get("revision") or 0) >= revision


def test_the_archive_is_restored_to_a_chosen_time_and_only_once(kubernetes: Kubernetes) -> None:
    with kubernetes.new_namespace("archive", machines=2):
        restrict(kubernetes)
        claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
        kubernetes.create(
            {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "archive"}, "spec": claim}
        )
        values = "replicas=1,secure=false,archiver.existingClaim=archive"
        kubernetes.run(f"{INSTALL} --wait --set {values}")
        client = RecordingClient(kubernetes, secure=False)

        def wait_for_archive() -> None:
            pod = kubernetes.get("pods -l app=vaultdb-archiver")["items"][0]["metadata"]["name"]
            verify = (pod, "archiver", "sh", "-c", "vaultdb backup verify /archive; true")
            kubernetes.wait_until(lambda: f" {len(client.recorded)} keys" in kubernetes.execute(*verify), "archived")

        client.write("wanted")
        wait_for_archive()
        time.sleep(2)  # The moment has whole seconds.
        wanted, moment = client.recorded, time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
        client.write("mistake")
        wait_for_archive()

        # A recovery that is not needed is refused, and can be cancelled.
        assert "recovery is not needed" in (output := kubernetes.run(procedure("from=volumes", values))), output
        upgrade(kubernetes, "--set restore.id=,restore.from=")
        assert client.read() == client.recorded

        lose_everything(kubernetes)
        restore = f"moment={moment}\n{procedure('from=archive', f'{values},spares=1')}"
        assert "The restore tuesday is finished" in (output := kubernetes.run(restore)), output
        check_members(kubernetes, 1, spares=1)
        assert client.read() == wanted
        client.recorded = wanted
        client.write("later/on")
        client.write("still")
        wait_for_archive()
        upgrade(kubernetes, "--set restore.at=1", succeeds=False)
        assert "set a new `restore.id`" in kubernetes.log("vaultdb-before-*", "hook")

        lose_everything(kubernetes)
        assert "has already run" in kubernetes.run(restore.partition("job=")[0])
        assert client.read() == {}
