"""Runs the procedures of docs/operating/kubernetes-backup.md against a real control plane."""

from __future__ import annotations

import json
import re
import time

import pytest

from tests.documentation.pages import blocks
from tests.packaging.kubernetes.cluster import Kubernetes
from tests.packaging.test_kubernetes import PATIENT, check_members, documented, kubernetes, restrict, secret, upgrade

__all__ = ["kubernetes"]

pytestmark = [pytest.mark.system, pytest.mark.long, pytest.mark.timeout(3600)]

INSTALL = f'helm install vaultdb packaging/helm --set image="$image" {PATIENT}'
UPGRADE = f"helm upgrade vaultdb packaging/helm --reuse-values {PATIENT}"
STOP = "kubectl delete statefulset vaultdb --cascade=foreground"
UNINSTALL = "helm uninstall vaultdb; kubectl delete pods --all --now"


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
    kubernetes.run(f"{UNINSTALL}; kubectl delete pvc -l app=vaultdb")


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
        assert "token create" not in output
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


def test_a_wrong_restore_into_one_replica_is_undone(kubernetes: Kubernetes) -> None:
    with kubernetes.new_namespace("undo", machines=3):
        kubernetes.run(f"{INSTALL} --set replicas=3,minMachines=3")
        client = RecordingClient(kubernetes, secure=True)
        client.write("wrong")
        client.request("/cluster/backup", "-X POST -o backup.tar")
        wrong = client.recorded
        client.write("right")
        restore = procedure("from=upload", "replicas=1,restore.replaceData=true")
        output = kubernetes.run(f"{STOP}\n{restore}")
        assert "The restore monday is finished" in output, output

        # A majority of the replaced cluster starts without the values of the restore, while no other pod answers.
        machine = kubernetes.get("pod vaultdb-0")["spec"]["nodeName"]
        kubernetes.run(f"{UNINSTALL}; kubectl cordon {machine}")
        kubernetes.run(f"{INSTALL} --set replicas=3,hookTimeoutSeconds=10", succeeds=False)
        kubernetes.wait_until(
            lambda: all("does not start" in kubernetes.log(f"vaultdb-{one}", "check-volume") for one in (1, 2)),
            "the replaced volumes are held back",
        )
        kubernetes.run(f"kubectl uncordon {machine}; {UPGRADE}")
        check_members(kubernetes, 3)
        assert client.read() == wrong

        output = kubernetes.run(procedure("log verify"))
        logs = re.findall(r"(/\S+/node(\d)\.old-\d+)\n.*?term (\d+) and index (\d+)", output, re.DOTALL)
        assert len(logs) == 3, output
        old, number, *_ = max(logs, key=lambda log: (int(log[2]), int(log[3])))
        kubernetes.run(f"pod=pod/vaultdb-{number} old={old}\n{procedure('/tmp/undo')}")
        output = kubernetes.run(restore.replace("monday", "undo"))
        assert "The restore undo is finished" in output, output
        assert client.read() == client.recorded


def test_an_interrupted_restore_whose_volumes_are_gone_needs_a_new_id(kubernetes: Kubernetes) -> None:
    with kubernetes.new_namespace("interrupted", machines=1):
        kubernetes.run(f"{INSTALL} --set replicas=1,secure=false")
        client = RecordingClient(kubernetes, secure=False)
        client.write("saved")
        client.request("/cluster/backup", "-X POST -o backup.tar")
        lose_everything(kubernetes)
        kubernetes.run(restore := procedure("from=upload", "replicas=1,secure=false"))
        kubernetes.run(
            "kubectl get configmap vaultdb-restores -o json | sed s/finished/committed/ | kubectl replace -f -"
        )
        lose_everything(kubernetes)
        kubernetes.run(restore.partition("job=")[0], succeeds=False)
        assert "the restored data is gone" in kubernetes.log("vaultdb-before-*", "hook")
        assert "The restore again is finished" in (output := kubernetes.run(restore.replace("monday", "again"))), output
        assert client.read() == client.recorded


def test_a_restore_of_a_rendered_chart_is_cancelled(kubernetes: Kubernetes) -> None:
    def apply(values: str = "") -> None:
        options = f"{PATIENT} --set replicas=3,secure=false{values}"
        kubernetes.run(documented("kubectl delete job").replace("desk", "applied").replace(" | ", f" {options} | "))
        kubernetes.wait_until(lambda: kubernetes.get("job vaultdb-after")["status"].get("succeeded"), "the hook ends")

    with kubernetes.new_namespace("applied", machines=1):
        apply()
        client = RecordingClient(kubernetes, secure=False)
        client.write("kept")
        kubernetes.run(STOP)
        apply(",restore.id=monday,restore.from=upload")
        kubernetes.wait_until(lambda: kubernetes.log("vaultdb-?", "restore").count("Waiting") == 3, "all pods wait")
        kubernetes.run("kubectl delete job -l app=vaultdb-restore")
        apply()
        check_members(kubernetes, 3)
        assert client.read() == client.recorded
