"""Changes the machines, the values and the chart of a release, with the control plane of test_kubernetes.py."""

from __future__ import annotations

import json
from collections import Counter
from typing import Any

from bench.harness.builds import checkout
from tests.packaging import test_kubernetes
from tests.packaging.kubernetes.cluster import PATIENCE_S, Kubernetes
from tests.packaging.test_kubernetes import (
    PATIENT,
    SteadyClient,
    check_members,
    documented,
    members,
    pods,
    restrict,
    secret,
    upgrade,
)
from vaultdb.net import tokens

kubernetes, pytestmark = test_kubernetes.kubernetes, test_kubernetes.pytestmark

INSTALL = f"helm install vaultdb packaging/helm --set image=vaultdb {PATIENT}"


def placement(kubernetes: Kubernetes) -> list[str | None]:
    """Wait until the scheduler has considered all nodes, and return the machine of each, or None if it is pending."""
    count = kubernetes.get("statefulset vaultdb")["spec"]["replicas"]
    found: list[Any] = []

    def is_decided() -> bool:
        found[:] = kubernetes.get("pods -l app=vaultdb")["items"]
        return len(found) == count and all(
            "nodeName" in pod["spec"]
            or any(reason in json.dumps(pod["status"]) for reason in ("spread", "Insufficient"))
            for pod in found
        )

    kubernetes.wait_until(is_decided, "the scheduler has considered all pods")
    return [pod["spec"].get("nodeName") for pod in found]


def add_machine(kubernetes: Kubernetes, name: str) -> None:
    metadata = {"name": name, "labels": {"kubernetes.io/hostname": name}}
    kubernetes.create(kubernetes.get("node machine0") | {"metadata": metadata})


def check_restart_in_place(kubernetes: Kubernetes, machine: str | None) -> None:
    before = placement(kubernetes)
    kubernetes.delete_pods(f"vaultdb-{before.index(machine)}")
    assert placement(kubernetes) == before
    check_members(kubernetes, len(before))


def check_refused(kubernetes: Kubernetes, values: str, reason: str) -> None:
    def state() -> object:
        found = kubernetes.get("statefulsets,configmaps,secrets -l owner!=helm")["items"]
        contents = [one.get("spec") or one["data"] for one in found if not one["metadata"]["name"].endswith("-hook")]
        return contents, [row["role"] for row in members(kubernetes)]

    before, count = state(), kubernetes.log("*-before-*", "hook").count(reason)
    upgrade(kubernetes, f"--set {values}", succeeds=False)
    assert kubernetes.log("*-before-*", "hook").count(reason) > count
    assert state() == before


def status_of(kubernetes: Kubernetes, host: str, address: str, token: str) -> str:
    """Return the HTTP status of a request for /status, as soon as the node's certificate is valid for `host`."""
    (kubernetes.office / "ca.crt").write_text(secret(kubernetes, "vaultdb-keys")["ca.crt"])
    return kubernetes.run(
        f"curl -so answer -w %{{http_code}} --retry 100 --retry-delay 1 --retry-all-errors --cacert ca.crt"
        f" --connect-to ::{address}: -H 'Authorization: Bearer {token.strip()}' https://{host}:11000/status"
    )


def test_pods_return_to_their_volumes_while_machines_are_added_and_cordoned(kubernetes: Kubernetes) -> None:
    with kubernetes.new_namespace("machines", machines=1):
        # The second hook would wait for the pending pods.
        kubernetes.run(f"{INSTALL} --set secure=false,minMachines=3 --no-hooks")
        assert Counter(placement(kubernetes)) == {"machine0": 2, None: 3}
        for name, pending in (("machine1", 1), ("machine2", 0)):
            add_machine(kubernetes, name)
            kubernetes.wait_until(lambda n=pending: placement(kubernetes).count(None) == n, "the machine has its pods")
        check_members(kubernetes, 5)
        client = SteadyClient(kubernetes, "vaultdb-client:11000", None)
        with client.without_failures():
            kubernetes.run("kubectl cordon machine1")
            check_restart_in_place(kubernetes, "machine0")
            kubernetes.run("kubectl uncordon machine1")
            add_machine(kubernetes, "machine3")
            check_restart_in_place(kubernetes, "machine0")
        client.check_nothing_is_lost()


def test_an_installation_that_never_fitted_is_repaired_and_a_crowded_machine_is_noticed(kubernetes: Kubernetes) -> None:
    with kubernetes.new_namespace("crowded", machines=1):
        kubernetes.run(f"{INSTALL} --set resources.requests.cpu=800m,hookTimeoutSeconds=10", succeeds=False)
        assert placement(kubernetes).count(None) == 3
        upgrade(kubernetes, "--set replicas=3,resources.requests.cpu=100m --wait")
        check_members(kubernetes, 3)

        for name in ("machine1", "machine2"):
            add_machine(kubernetes, name)
        check_restart_in_place(kubernetes, "machine0")
        upgrade(kubernetes, "--set replicas=5")
        assert sorted(placement(kubernetes)[3:]) == ["machine1", "machine2"]
        check_members(kubernetes, 5)
        check_refused(kubernetes, "replicas=3,minMachines=3", "allows only 1 of 3 voters on one machine")
        assert "WARNING: 3 of the 3 voters run on machine0" in upgrade(kubernetes, "--set replicas=3")

        # A cluster that has served is not taken for a failed installation, even if all its pods are pending.
        kubernetes.run("kubectl cordon machine0")
        kubernetes.delete_pods("-l app=vaultdb", "--now")
        before = kubernetes.get("statefulset vaultdb")["metadata"]["uid"]
        upgrade(kubernetes, "--set replicas=1,hookTimeoutSeconds=10", succeeds=False)
        found = kubernetes.get("statefulset vaultdb")
        assert (found["metadata"]["uid"], found["spec"]["replicas"]) == (before, 3)


def test_a_release_of_chart_0_6_0_upgrades_with_its_values_keys_and_data(kubernetes: Kubernetes) -> None:
    with kubernetes.new_namespace("earlier", machines=3):
        restrict(kubernetes)
        (kubernetes.office / "images").mkdir()
        old = checkout("b81f62f7", kubernetes.office / "images" / "vaultdb:0.6.0")
        kubernetes.run(f"python -m compileall -q {old}/vaultdb {old}/monitor")
        values = "image=vaultdb:0.6.0,replicas=3,minMachines=3,storage.size=1.5Gi,extraNames={db.example.com}"
        kubernetes.run(f"helm install vaultdb {old}/packaging/helm {PATIENT} --set {values}")
        check_members(kubernetes, 3)
        keys, own_tokens = secret(kubernetes, "vaultdb-keys"), secret(kubernetes, "vaultdb-tokens")
        logs, before = [row["incarnation"] for row in members(kubernetes)], pods(kubernetes)
        client = SteadyClient(kubernetes, "https://vaultdb-client:11000", "vaultdb-keys")
        with client.without_failures():
            check_refused(kubernetes, "replicas=3", "`image` has VaultDB 0.6.0")
            check_refused(kubernetes, "image=vaultdb,replicas=1,storage.size=2Gi", "`storage.size` cannot change")
            upgrade(kubernetes, "--set image=vaultdb")
            check_members(kubernetes, 3)
        client.check_nothing_is_lost()
        assert {*pods(kubernetes).values()}.isdisjoint(before.values())
        assert [row["incarnation"] for row in members(kubernetes)] == logs
        kept = {name: text for name, text in keys.items() if "peer" in name or not name.startswith("node")}
        assert kept.items() <= secret(kubernetes, "vaultdb-keys").items()
        assert own_tokens.items() <= secret(kubernetes, "vaultdb-tokens").items()
        for host in ("db.example.com", "vaultdb-1.vaultdb.earlier.svc.cluster.local"):
            assert status_of(kubernetes, host, pods(kubernetes)["vaultdb-1"], keys["token"]) == "200"

        with client.without_failures():  # The limit of `minMachines` changes, so the nodes restart meanwhile.
            for replicas in (5, 3):
                upgrade(kubernetes, f"--set replicas={replicas}")
                check_members(kubernetes, replicas)
                assert max(Counter(placement(kubernetes)).values()) == replicas // 2
        client.check_nothing_is_lost()


def test_a_changed_value_takes_effect_or_is_refused_before_anything_changes(kubernetes: Kubernetes) -> None:
    with kubernetes.new_namespace("values", machines=1):
        kubernetes.run(
            f"{INSTALL} --set replicas=1,extraNames={{old.example.com}},podSecurityContext.runAsUser=1000650"
        )
        check_members(kubernetes, 1)
        kubernetes.run(
            "vaultdb config init --hosts vaultdb-0.vaultdb.values.svc --secure production.toml\n"
            "vaultdb config keys --alt-name vaultdb-client.values.svc --config production.toml\n"
            "kubectl create secret generic other-keys --from-file=keys"
        )
        for values, reason in (
            ("config.cluster.name=other", "`config.cluster.name` cannot change"),
            ("storage.className=fast", "`storage.className` cannot change"),
            ("monitor.storageSize=2Gi", "`monitor.storageSize` cannot change"),
            ("fullnameOverride=other", "`fullnameOverride` cannot change"),
            ("domain=values.svc.cluster.local", "`domain` cannot change"),
            ("existingSecret=other-keys", "`existingSecret` cannot change"),
            ("existingSecret=other-keys,extraNames={new.example.com}", "no certificate is valid for new.example.com"),
            ("podSecurityContext.runAsUser=10001", "only together with `fsGroup`"),
            ("replicas=3,resources.requests.memory=3Gi", "less than or equal to memory limit"),
            ("affinity.nodeAffinity.misspelt=1", "unknown field"),
        ):
            check_refused(kubernetes, values, reason)

        old, new = secret(kubernetes, "vaultdb-keys")["token"], tokens.generate()
        kubernetes.run(f"kubectl patch secret vaultdb-keys --patch '{json.dumps({'stringData': {'token': new}})}'")
        check_refused(kubernetes, "replicas=3", "upgrade with the token first")
        upgrade(kubernetes, "--set-json extraNames=[]")
        before = pods(kubernetes)
        assert [status_of(kubernetes, "localhost", before["vaultdb-0"], one) for one in (old, new)] == ["401", "200"]
        certificate = secret(kubernetes, "vaultdb-keys")["node0.crt"]
        assert "old.example.com" not in kubernetes.run("openssl x509 -text", stdin=certificate)
        upgrade(kubernetes, "--set clusterDomain=desk.example")
        assert status_of(kubernetes, "vaultdb-0.vaultdb.values.svc.desk.example", before["vaultdb-0"], new) == "200"
        assert pods(kubernetes) == before

        copy = kubernetes.get("secret vaultdb-keys") | {"metadata": {"name": "same-keys"}}
        kubernetes.create(copy)
        for values in ("existingSecret=same-keys,archiver.existingClaim=archive", "archiver.existingClaim="):
            upgrade(kubernetes, f"--set {values}")
            check_members(kubernetes, 1)
        unused = secret(kubernetes, "vaultdb-tokens")["archiver.token"]
        assert status_of(kubernetes, "localhost", pods(kubernetes)["vaultdb-0"], unused) == "401"

        kubernetes.run("kubectl delete statefulset vaultdb --cascade=orphan")
        upgrade(kubernetes, "--set storage.size=50Gi")
        check_members(kubernetes, 1)


def test_a_rendered_chart_is_applied_twice_in_a_namespace_with_a_quota(kubernetes: Kubernetes) -> None:
    with kubernetes.new_namespace("rendered", machines=1):
        restrict(kubernetes)
        status = json.dumps({"status": {"hard": {"limits.cpu": "20"}, "used": {"limits.cpu": "0"}}})
        kubernetes.run("kubectl create quota cpu --hard limits.cpu=20")
        kubernetes.run(f"kubectl patch quota cpu --subresource status --patch '{status}'")  # in place of its controller
        names = ("resources", "monitor.resources", "hookResources", "sidecarResources")
        values = f"{PATIENT} --set replicas=1" + "".join(f",{name}.limits.cpu=1" for name in names)
        values += """ --set-json 'networkPolicy={"enabled": true, "egress": [{"ports": [{"port": 6443}]}]}'"""
        script = documented("kubectl delete job").replace("desk", "rendered").replace(" | ", f" {values} | ")
        keys = []
        for _ in range(2):
            kubernetes.run(f"kubectl config set-context --current --namespace default\n{script}")
            kubernetes.run("kubectl config set-context --current --namespace rendered")
            kubernetes.run(f"kubectl wait jobs --all --for condition=complete --timeout {PATIENCE_S}s")
            check_members(kubernetes, 1)
            keys.append(secret(kubernetes, "vaultdb-keys"))
        assert keys[0] == keys[1]
