"""Runs the commands of docs/operating/kubernetes.md against a real control plane (tests/packaging/kubernetes)."""

from __future__ import annotations

import base64
import contextlib
import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.documentation.pages import blocks
from tests.packaging.kubernetes import cluster
from tests.packaging.kubernetes.cluster import PATIENCE_S, Kubernetes

pytestmark = [pytest.mark.system, pytest.mark.long, pytest.mark.timeout(3600)]

CONFIG = ("--config", "/etc/vaultdb/production.toml")
TIMEOUTS = {
    "raft.heartbeat_ms": 500,
    "raft.election_timeout_min_ms": 3_000,
    "raft.election_timeout_max_ms": 5_000,
    "api.leader_wait_ms": 8_000,
    "api.request_timeout_ms": 10_000,
    "log.stall_timeout_ms": 60_000,
    "supervisor.silence_timeout_ms": 60_000,
    "monitor.poll_ms": 10_000,
}
"""Settings with which a busy machine causes no elections or restarts."""
PATIENT = f"--timeout {PATIENCE_S}s --set hookTimeoutSeconds={PATIENCE_S - 30}" + "".join(
    f",config.{name}={value}" for name, value in TIMEOUTS.items()
)
MEMBERS = """
for _ in $(seq 100); do
  cd /etc/vaultdb/keys 2>/dev/null && set -- --cacert ca.crt -H "Authorization: Bearer $(cat token)" && s=s
  curl --silent --show-error --fail "$@" http$s://localhost:11000/cluster/members && exit
  sleep 2
done
exit 1
"""
"""Each attempt reads the token again, because the sidecar may copy a new one only after the hook has finished."""
WRITER = """
import itertools, time
from vaultdb import Client
from vaultdb.errors import VaultError

client = Client()
for number in itertools.count():
    try:
        client.put(f"steady/{number}", b"written")
        print("acknowledged", number, flush=True)
    except VaultError as error:
        print("failed", number, repr(error), flush=True)
    time.sleep(0.2)
"""
READER = "from vaultdb import Client; print(*(entry.key for entry in Client().scan('steady/')))"


@pytest.fixture(scope="module")
def kubernetes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Kubernetes]:
    with cluster.running(tmp_path_factory.mktemp("kubernetes")) as running:
        yield running


def documented(beginning: str) -> str:
    (text,) = [block.text for block in blocks("docs/operating/kubernetes.md") if block.text.startswith(beginning)]
    return text.strip()


def upgrade(kubernetes: Kubernetes, options: str, *, succeeds: bool = True) -> str:
    command = documented("helm upgrade").replace("--set replicas=7", f"{PATIENT} {options}")
    return kubernetes.run(command, succeeds=succeeds)


def secret(kubernetes: Kubernetes, name: str) -> dict[str, str]:
    return {file: base64.b64decode(text).decode() for file, text in kubernetes.get(f"secret {name}")["data"].items()}


def pods(kubernetes: Kubernetes) -> dict[str, str]:
    """Return the address of each node's pod. Every new pod has a new one."""
    return {
        pod["metadata"]["name"]: pod["status"].get("podIP") for pod in kubernetes.get("pods -l app=vaultdb")["items"]
    }


def members(kubernetes: Kubernetes) -> list[dict[str, Any]]:
    return json.loads(kubernetes.execute("vaultdb-0", "node", "sh", "-c", MEMBERS))["members"]


def wait_for_pods(kubernetes: Kubernetes, count: int) -> None:
    def is_rolled_out() -> bool:
        found = kubernetes.get("statefulset vaultdb")
        numbers = {found["status"].get(field) for field in ("replicas", "readyReplicas", "updatedReplicas")}
        return found["status"].get("observedGeneration") == found["metadata"]["generation"] and numbers == {count}

    kubernetes.wait_until(is_rolled_out, f"{count} pods are up to date and ready")


def check_members(kubernetes: Kubernetes, voters: int, spares: int = 0) -> None:
    wait_for_pods(kubernetes, voters + spares)
    kubernetes.wait_until(
        lambda: all(row["connected"] and row["caught_up"] for row in members(kubernetes)), "all members have caught up"
    )
    roles = ["spare" if row["spare"] else row["role"] for row in members(kubernetes)]
    assert roles == ["voter"] * voters + ["spare"] * spares


class SteadyClient:
    """A pod that writes five keys a second with the root token in the Secret `keys`, or without TLS if that is None."""

    def __init__(self, kubernetes: Kubernetes, nodes: str, keys: str | None) -> None:
        self._kubernetes = kubernetes
        variables = {"VAULTDB_NODES": nodes}
        if keys:
            variables |= {"VAULTDB_CACERT": "/keys/ca.crt", "VAULTDB_TOKEN": secret(kubernetes, keys)["token"].strip()}
        container = {
            "name": "client",
            "image": "vaultdb",
            "command": ["python3", "-c", WRITER],
            "env": [{"name": name, "value": value} for name, value in variables.items()],
            "volumeMounts": [{"name": "keys", "mountPath": "/keys"}],
            "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
        }
        user = dict.fromkeys(("runAsUser", "runAsGroup", "fsGroup"), 10001)
        spec = {
            "containers": [container],
            "restartPolicy": "Never",
            "volumes": [{"name": "keys", **({"secret": {"secretName": keys}} if keys else {"emptyDir": {}})}],
            "securityContext": user | {"runAsNonRoot": True, "seccompProfile": {"type": "RuntimeDefault"}},
        }
        kubernetes.create({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "client"}, "spec": spec})
        self.wait_for_writes()

    def _lines(self, word: str) -> list[str]:
        return re.findall(rf"^{word} (.+)\n", self._kubernetes.log("client", "client"), re.MULTILINE)

    def wait_for_writes(self) -> None:
        count = len(self._lines("acknowledged"))
        self._kubernetes.wait_until(lambda: len(self._lines("acknowledged")) > count + 5, "the client writes")

    @contextlib.contextmanager
    def without_failures(self) -> Iterator[None]:
        before = self._lines("failed")
        yield
        self.wait_for_writes()
        assert self._lines("failed") == before

    def check_nothing_is_lost(self) -> None:
        acknowledged = {f"steady/{number}" for number in self._lines("acknowledged")}
        assert acknowledged <= set(self._kubernetes.execute("client", "client", "python3", "-c", READER).split())
        print(f"{len(acknowledged)} writes were acknowledged, and {len(self._lines('failed'))} failed")


def restrict(kubernetes: Kubernetes) -> None:
    kubernetes.run(f"kubectl label namespace {kubernetes.namespace} pod-security.kubernetes.io/enforce=restricted")


def test_a_cluster_is_installed_heals_is_resized_and_upgraded(kubernetes: Kubernetes) -> None:
    with kubernetes.new_namespace("lifecycle", machines=1):
        restrict(kubernetes)
        notes = kubernetes.run(f"{documented('helm install')} {PATIENT}")
        check_members(kubernetes, 5)
        check_notes(kubernetes, notes)
        check_isolation(kubernetes)
        keys, tokens = secret(kubernetes, "vaultdb-keys"), secret(kubernetes, "vaultdb-tokens")
        client = SteadyClient(kubernetes, "https://vaultdb-client:11000", "vaultdb-keys")

        before = pods(kubernetes)
        kubernetes.delete_pods("-l app=vaultdb", "--now")
        kubernetes.wait_until(lambda: len({*pods(kubernetes).values()} - {None, *before.values()}) == 5, "new pods")
        check_members(kubernetes, 5)
        client.wait_for_writes()

        with client.without_failures():
            lost = members(kubernetes)[2]["incarnation"]
            kubernetes.run(documented("kubectl delete pvc"))
            kubernetes.wait_until(lambda: "rebuild finished" in kubernetes.log("vaultdb-2", "node"), "the rebuild")
            check_members(kubernetes, 5)
            assert members(kubernetes)[2]["incarnation"] != lost

        check_shrinking_keeps_the_quorum(kubernetes)
        with client.without_failures():
            before = pods(kubernetes)
            for replicas, options in ((7, "--wait"), (3, ""), (5, "")):
                upgrade(kubernetes, f"--set replicas={replicas} {options}")
                check_members(kubernetes, replicas)
            assert all(pods(kubernetes)[f"vaultdb-{number}"] == before[f"vaultdb-{number}"] for number in range(3))
            assert "Moved the data from before node4 was removed" in kubernetes.log("vaultdb-4", "check-volume")

        with client.without_failures():
            before = pods(kubernetes)
            upgrade(kubernetes, "--set image=vaultdb:next --set config.api.slow_request_ms=2000")
            check_members(kubernetes, 5)
            assert {*pods(kubernetes).values()}.isdisjoint(before.values())
            now = secret(kubernetes, "vaultdb-keys")
            assert now.pop("peers").startswith(keys.pop("peers"))
            assert keys.items() <= now.items()
            assert secret(kubernetes, "vaultdb-tokens") == tokens

        with client.without_failures():
            check_renewal(kubernetes)
        client.check_nothing_is_lost()
        kubernetes.execute("vaultdb-0", "node", "vaultdb", "status", "--wait", str(PATIENCE_S), *CONFIG)


def check_notes(kubernetes: Kubernetes, notes: str) -> None:
    """Run the printed commands that need no kubelet, with the Services' addresses in place of forwarded ports."""
    address, monitor = (
        kubernetes.get(f"service vaultdb-{name}")["spec"]["clusterIP"] for name in ("client", "monitor")
    )
    commands = re.findall(r"^  (.*(?:base64|curl).*)$", notes, re.MULTILINE)
    commands.append('curl --cacert ca.crt -H "Authorization: Bearer $token" https://localhost:11100/health/live')
    curl = f"curl --fail --retry 100 --retry-delay 1 --connect-to :11000:{address}: --connect-to :11100:{monitor}: "
    kubernetes.run("kubectl rollout status statefulset vaultdb-monitor")
    output = kubernetes.run("\n".join(commands).replace("curl ", curl))
    assert '"revision"' in output
    assert '"vault_' in output


def check_isolation(kubernetes: Kubernetes) -> None:
    """A node's container has its own secrets only, and a token that cannot read keys or create tokens."""
    kubernetes.wait_until(lambda: "Copied token." in kubernetes.log("vaultdb-1", "copy-keys"), "node1 has its token")
    keys = secret(kubernetes, "vaultdb-keys")
    files = "find /etc /var /tmp -type f -size -8k -readable -not -path '/etc/alternatives/*' -exec cat {} +"
    for container, expected in (("node", r"node1\."), ("copy-keys", r"node\d\.")):
        text = kubernetes.execute("vaultdb-1", container, "sh", "-c", f"({files}; env) | tr -cd '\\n -~'")
        private = [name for name in keys if name.endswith(("key", "token"))]
        readable = [name for name in private if keys[name].strip() in text]
        assert readable == [name for name in private if re.match(expected, name)]
    for path, status in (("status", "200"), ("key/price", "403"), ("auth/tokens", "403")):
        request = (
            'curl -so /dev/null -w %{http_code} --retry 100 --cacert ca.crt -H "Authorization: Bearer $(cat token)"'
        )
        script = f"cd /etc/vaultdb/keys && {request} https://localhost:11000/{path}"
        assert kubernetes.execute("vaultdb-1", "node", "sh", "-c", script) == status


def check_shrinking_keeps_the_quorum(kubernetes: Kubernetes) -> None:
    """The upgrade is refused while one of the nodes that would stay is cut off."""
    before = pods(kubernetes)
    kubernetes.run(f"ip rule add to {before['vaultdb-1']} blackhole")
    kubernetes.wait_until(lambda: not members(kubernetes)[1]["connected"], "node1 is cut off")
    upgrade(kubernetes, "--set replicas=3,hookTimeoutSeconds=20", succeeds=False)
    assert "node1 is unreachable" in kubernetes.log("vaultdb-before-*", "hook")
    kubernetes.run(f"ip rule delete to {before['vaultdb-1']} blackhole")
    check_members(kubernetes, 5)
    assert pods(kubernetes) == before


def check_renewal(kubernetes: Kubernetes) -> None:
    before, peers = pods(kubernetes), secret(kubernetes, "vaultdb-keys")["peers"]
    upgrade(kubernetes, "--set extraNames={db.example.com}")
    for address in before.values():
        request = f"curl --cacert ca.crt --connect-to ::{address}: https://db.example.com:11000/health/live"
        kubernetes.run(f"{request} --fail --retry {PATIENCE_S} --retry-delay 1 --retry-all-errors")
    assert (pods(kubernetes), secret(kubernetes, "vaultdb-keys")["peers"]) == (before, peers)


def test_own_keys_a_spare_the_archiver_refused_upgrades_and_a_rollback(kubernetes: Kubernetes) -> None:
    with kubernetes.new_namespace("desk", machines=1):
        restrict(kubernetes)
        claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
        kubernetes.create(
            {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "archive"}, "spec": claim}
        )
        values = "replicas=3,spares=1,archiver.existingClaim=archive,networkPolicy.enabled=true"
        kubernetes.run(f"{documented('hosts=')} {PATIENT} --wait --set {values}")
        check_members(kubernetes, 3, spares=1)
        archiver = kubernetes.get("pods -l app=vaultdb-archiver")["items"][0]["metadata"]["name"]
        verify = ("sh", "-c", "vaultdb backup verify /archive >/dev/null && echo verified; true")
        kubernetes.wait_until(lambda: kubernetes.execute(archiver, "archiver", *verify), "the archive has a backup")

        before = pods(kubernetes)
        for values, reason in (
            ("replicas=5", "node5.peer-key is missing"),
            ("config.raft.heartbeat_ms=2000", "must be at least three times heartbeat_ms"),
            ("secure=false,existingSecret=", "`secure` cannot change"),
        ):
            upgrade(kubernetes, f"--set {values}", succeeds=False)
            assert reason in kubernetes.log("vaultdb-before-*", "hook")
        assert pods(kubernetes) == before

        upgrade(kubernetes, "--set replicas=1,spares=0")
        check_members(kubernetes, 1)
        kubernetes.run(f"helm rollback vaultdb 1 --timeout {PATIENCE_S}s")
        check_members(kubernetes, 3, spares=1)


@pytest.mark.parametrize("secure", [False, True], ids=["plain", "secure"])
def test_a_cluster_from_the_earlier_manifests_runs_and_is_taken_over(kubernetes: Kubernetes, secure: bool) -> None:
    with kubernetes.new_namespace("secure" if secure else "plain", machines=3):
        hosts = ",".join(f"vaultdb-{number}.vaultdb" for number in range(3))
        kubernetes.run(f"vaultdb config init --hosts {hosts} {'--secure' * secure} production.toml")
        kubernetes.run("sed -Ei 's/^(election_timeout_m.._ms = .*)/\\10/' production.toml")  # ten times as long
        kubernetes.run("kubectl create configmap vaultdb --from-file=production.toml")
        if secure:
            files = "$(printf -- '--from-file=%s ' keys/node* keys/ca.crt keys/peers keys/token)"
            kubernetes.run(f"kubectl create secret generic vaultdb-keys {files}")
        manifest = Path(cluster.__file__).with_name("manifest-secure.yaml" if secure else "manifest.yaml").read_text()
        kubernetes.run("kubectl apply --filename -", stdin=manifest.replace("replicas: 5", "replicas: 3"))
        check_members(kubernetes, 3)
        logs, before = [row["incarnation"] for row in members(kubernetes)], pods(kubernetes)
        client = SteadyClient(kubernetes, hosts, "vaultdb-keys" if secure else None)

        with client.without_failures():
            delete, install = documented("kubectl delete statefulset").splitlines()
            install += f" {PATIENT} --set replicas=3,secure={json.dumps(secure)}"
            kubernetes.run(delete)
            if secure:
                kubernetes.run(install, succeeds=False)
                assert "lacks `ca.key`" in kubernetes.log("vaultdb-before-*", "hook")
                kubernetes.run(documented("kubectl create secret"))
            kubernetes.run(install)
            check_members(kubernetes, 3)
        assert {*pods(kubernetes).values()}.isdisjoint(before.values())
        assert [row["incarnation"] for row in members(kubernetes)] == logs
        if secure:
            check_isolation(kubernetes)
        client.check_nothing_is_lost()
        upgrade(kubernetes, "--set minMachines=3")  # Helm owns the fields that `kubectl apply` had set.
