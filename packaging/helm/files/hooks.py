"""The chart's hooks, which run before and after every installation, upgrade and rollback.

    before   refuses changes that cannot work, creates missing keys, adds new nodes as learners, and takes the votes
             from the nodes that will leave
    after    creates the pods' tokens, gives the votes to as many nodes as `replicas` says, removes those that left,
             and restarts the pods if the root token has changed

A node is thus a member for as long as its pod runs, and has a vote only while its pod is wanted. No pod needs the
second hook to become ready, because `helm --wait` runs that hook only once all are. Every step looks at the current
state first, so the next upgrade completes an interrupted one.
"""

from __future__ import annotations

import contextlib
import dataclasses
import datetime
import json
import os
import re
import sys
from pathlib import Path

import checks
from cryptography import x509
from kube import (
    Document,
    HookFailed,
    Release,
    annotation,
    kubernetes,
    last_restore,
    read_secret,
    restore_record,
    retry,
    update_secret,
)

from vaultdb import config
from vaultdb.client.admin import ClusterAdmin
from vaultdb.cluster import discovery, switchover, view
from vaultdb.cluster.provisioning import credentials
from vaultdb.errors import Unauthorized, VaultError
from vaultdb.health.status_model import Members
from vaultdb.net import tokens
from vaultdb.net.hosts import canonical
from vaultdb.net.tls import trust_of

CONFIG = "/etc/vaultdb/production.toml"
KEYS = Path("/etc/vaultdb/keys")
RENEW_BEFORE = datetime.timedelta(days=365)
RESIZE_WAIT_S = 60
"""How long the first hook waits for the cluster to allow a change of its size."""


# Keys.


def fetch_keys(release: Release, *, may_create: bool) -> dict[str, bytes]:
    """Copy the Secret with the keys to KEYS, and return its files. The root token is created if there is no Secret."""
    files = read_secret(release, release.keys_secret)
    if "token" not in files and (files or not may_create):
        raise HookFailed(f"the Secret {release.keys_secret} does not exist, or lacks the root token in `token`")
    for name, content in files.items():
        (KEYS / name).write_bytes(content)
    os.environ["VAULTDB_SECURITY__ROOT_TOKEN_SHA256"] = tokens.ensure_root_token(KEYS / "token")
    return files


def certificate_fault(name: str, hosts: list[str], min_left: datetime.timedelta) -> str:
    """Return why `name` needs a new certificate, or an empty string."""
    if not ((KEYS / f"{name}.crt").exists() and (KEYS / f"{name}.key").exists()):
        return f"{name}.crt or {name}.key is missing"
    try:
        certificate = x509.load_pem_x509_certificate((KEYS / f"{name}.crt").read_bytes())
        alt_names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except (ValueError, x509.ExtensionNotFound):
        return f"{name}.crt is not a PEM certificate with host names"
    valid = {str(one.value) for one in alt_names}
    if missing := [one for one in hosts if valid.isdisjoint((canonical(one), f"*.{one.partition('.')[2]}"))]:
        return f"{name}.crt is not valid for {', '.join(missing)}"
    if certificate.not_valid_after_utc - datetime.datetime.now(datetime.UTC) < min_left:
        return f"{name}.crt expires on {certificate.not_valid_after_utc:%Y-%m-%d}"
    return ""


def check_keys(release: Release, cluster: config.Config, new_names: set[str]) -> None:
    """Raise HookFailed unless the user's own Secret has all that the pods need."""
    shared = ["ca.crt", "peers", *(["client.crt", "client.key"] if cluster.security.client_certs != "none" else [])]
    files = [*shared, *(f"{node.name}.peer-key" for node in cluster.nodes)]
    service = f"{release.name}-client.{release.namespace}.svc"
    hosts = {node.name: [node.host, service] for node in cluster.nodes} | {"monitor": []}
    faults = [f"{file} is missing" for file in files if not (KEYS / file).exists()]
    faults += filter(None, (certificate_fault(name, hosts[name], datetime.timedelta()) for name in hosts))
    for host in sorted(new_names):
        if all(certificate_fault(name, [host], datetime.timedelta()) for name in hosts):
            faults.append(f"no certificate is valid for {host} in `extraNames`")
    if faults:
        advice = f"Create keys with `vaultdb config keys --alt-name {service}`"
        raise HookFailed(f"the Secret {release.keys_secret} cannot be used: {'; '.join(faults)}. {advice}")


def complete_keys(release: Release, cluster: config.Config, before: dict[str, bytes], dropped: set[str]) -> None:
    """Create keys for new nodes, and renew the certificates that lack a name, have one of the `dropped` names, or are
    in their last year.
    """
    can_sign = not before or "ca.key" in before
    wanted = {"monitor": release.monitor_names} | ({"client": []} if cluster.security.client_certs != "none" else {})
    for node in cluster.nodes:
        pod = f"{release.name}-{node.id}.{release.name}"
        long = f"{pod}.{release.namespace}.svc"
        aliases = [pod, f"{pod}.{release.namespace}", long, f"{long}.{release.cluster_domain}"] if can_sign else []
        wanted[node.name] = [*dict.fromkeys([node.host, *aliases, *release.client_names])]
    new = {node.name for node in cluster.nodes if f"{node.name}.peer-key" not in before}
    for name, hosts in wanted.items():
        has_dropped = any(not certificate_fault(name, [host], RENEW_BEFORE) for host in dropped - {*hosts})
        if name in new or has_dropped or certificate_fault(name, hosts, RENEW_BEFORE):
            if not can_sign:
                raise HookFailed(
                    f"{name} needs a new certificate, but the Secret {release.keys_secret} lacks `ca.key`; add that"
                    " file, or supply all keys with the value `existingSecret`"
                )
            credentials.generate(cluster, [name], alt_names=[*map(canonical, hosts)], certificates_only=name not in new)
            print(f"Created a certificate for {name}.")
    update_secret(release, release.keys_secret, {path.name: path.read_bytes() for path in KEYS.iterdir()})


def apply_root_token(release: Release, digest: str) -> None:
    """Restart the nodes and the monitor if the root token has changed. Raises HookFailed until all have restarted."""

    def check_rolled_out(name: str) -> None:
        found = kubernetes("GET", release.path("statefulsets", name))
        if found and (
            found["status"].get("observedGeneration") != found["metadata"]["generation"]
            or {found["status"].get(f"{kind}Replicas", 0) for kind in ("ready", "updated")}
            != {found["spec"]["replicas"]}
        ):
            raise HookFailed(f"the old root token is valid until all pods of {name} have restarted and are ready")

    stored = read_secret(release, release.tokens_secret)
    if stored.get("root.sha256", digest.encode()) == digest.encode() and not stored.get("root.pending"):
        return
    check_rolled_out(release.name)  # A second rolling restart could stop a second pod.
    update_secret(release, release.tokens_secret, {"root.sha256": digest.encode(), "root.pending": b"true"})
    template = {"metadata": {"annotations": {"vaultdb/root-token": digest[:8]}}}
    for name in (release.name, f"{release.name}-monitor"):
        kubernetes("PATCH", release.path("statefulsets", name), {"spec": {"template": template}})
        check_rolled_out(name)
    update_secret(release, release.tokens_secret, {"root.pending": b""})


# Members and tokens.


class Cluster:
    """Brings the running cluster in line with the release. Each step raises HookFailed or VaultError if it must be
    tried again.
    """

    def __init__(self, release: Release, configuration: config.Config) -> None:
        self._release = release
        self._config = configuration
        self._wanted = {node.name for node in configuration.nodes}
        self._admin = self._admin_with(tokens.find(configuration.security.token_file))

    def prepare(self) -> None:
        self._add_new()
        if any(row["role"] != "learner" or row.get("spare") for row in self._leaving()):
            self._switch_over()

    def exists(self) -> bool:
        """Return whether any node reports that it belongs to a cluster, with or without a quorum."""
        security = self._config.security
        token, trust = tokens.find(security.token_file), trust_of(security)
        for node in self._config.nodes:
            admin = ClusterAdmin([(node.host, node.http_port)], timeout_s=5, trust=trust, token=token)
            with contextlib.suppress(VaultError):
                if admin.members(stale=True)["cluster_id"]:
                    return True
        return False

    def check_identities(self, value: str) -> None:
        """Refuse a change of `value` unless the members have the host names, the CA and the keys of the release."""
        stored = read_secret(self._release, self._release.tokens_secret) if self._release.secure else {}
        admin = self._admin_with(stored["node.token"].decode()) if "node.token" in stored else self._admin
        refusal = f"`{value}` cannot change, because"
        try:
            rows = {row["name"]: row for row in admin.members()["members"]}
        except VaultError as error:
            raise HookFailed(f"{refusal} the cluster cannot be reached with the new value: {error}") from error
        for node in self._config.nodes:
            row = rows.get(node.name, {})
            if row and row["host"] != node.host:
                raise HookFailed(f"{refusal} the cluster knows {node.name} as {row['host']}")
            keys = row.get("public_keys") if self._release.secure else None
            if keys and credentials.public_key_of(self._config, node.name) not in keys:
                raise HookFailed(f"{refusal} the cluster does not know the new {node.name}.peer-key")

    def position(self) -> tuple[str, int]:
        """Return the id of the running cluster, and the revision of its leader."""
        document = self._admin.members()
        for address in discovery.member_addresses(Members.from_json(document)):
            if document["cluster_id"] and address.id == document["leader"]:
                status = view.fetch(config.NodeConfig(self._config, address), timeout_s=10)
                if status.revision is not None:
                    return document["cluster_id"], status.revision
        raise HookFailed("the cluster has not reported its revision yet")

    def finish(self) -> None:
        self._members()  # This fails until the cluster has been founded.
        self._complete_restore_record()
        record = {"metadata": {"annotations": {checks.CLUSTER_NAME: self._config.cluster.name}}}
        for node in self._config.nodes:
            kubernetes("PATCH", self._release.path("persistentvolumeclaims", self._release.claims[node.id]), record)
        if self._release.secure:
            self._create_tokens()
        self.prepare()
        if sum(row["role"] != "learner" for row in self._staying()) != self._release.replicas:
            self._switch_over()
        for row in self._staying():
            if row["role"] == "learner" and not row.get("spare"):
                self._admin.change({"change": "spare", "id": row["id"], "spare": True})
                print(f"{row['name']} is now a spare.")
        for row in self._leaving():
            if row["connected"]:  # Once removed, it would refuse the requests of its remaining clients.
                raise HookFailed(f"the pod of {row['name']} has not stopped yet")
            self._admin.change({"change": "remove", "id": row["id"]})
            print(f"Removed {row['name']}.")

    def _complete_restore_record(self) -> None:
        """Chart 0.7.0 did not record the id of a restored cluster, which check-volume.py needs."""
        name, record = last_restore(self._release)
        if record and "cluster_id" not in record:
            cluster_id, revision = self.position()
            if revision >= record["revision"]:
                patch = {"data": {name: json.dumps(record | {"cluster_id": cluster_id})}}
                kubernetes("PATCH", self._release.path("configmaps", f"{self._release.name}-restores"), patch)

    def _add_new(self) -> None:
        members = {row["name"] for row in self._members()}
        for node in self._config.nodes:
            if node.name not in members:
                change = {"change": "add", **dataclasses.asdict(node)}
                if self._release.secure:
                    keys = re.findall(rf"^{node.name}\s+(\S+)", (KEYS / "peers").read_text(), re.MULTILINE)
                    if not keys:
                        raise HookFailed(f"`peers` in the Secret {self._release.keys_secret} lacks {node.name}")
                    change["public_key"] = keys[-1]
                self._admin.change(change)
                print(f"Added {node.name} as a learner.")

    def _switch_over(self) -> None:
        """Change the voters in one step. This fails unless all the new voters are up and have caught up."""
        ranked = sorted(self._staying(), key=lambda row: (row["role"] == "learner", row["id"]))
        outside = [row for row in self._members() if not self._is_pod(row) and row["role"] != "learner"]
        voters = {row["id"]: row["name"] for row in (*ranked[: self._release.replicas], *outside)}
        target = switchover.Target({*voters}, spares=set())
        if changes := switchover.changes_for(switchover.check(self._admin, target.voters), target):
            switchover.execute(self._admin, target, changes)
        print(f"The voters are now {', '.join(voters.values())}.")

    def _create_tokens(self) -> None:
        """Give each kind of pod a token with the rights that it needs, unless the Secret has a valid one."""
        stored = read_secret(self._release, self._release.tokens_secret)
        existing = {token["name"] for token in self._admin.tokens()["tokens"]}
        for kind, rights in self._release.token_rights.items():
            name, file = f"helm-{kind}", f"{kind}.token"
            if name in existing:
                if file in stored and self._is_valid(stored[file].decode()):
                    continue
                self._admin.revoke_token(name)
            token = self._admin.create_token({"name": name, "may": rights})["token"]
            update_secret(self._release, self._release.tokens_secret, {file: token.encode()})
            print(f"Created the token {name}.")
        for kind in {"archiver", "prometheus"} - self._release.token_rights.keys():
            if f"helm-{kind}" in existing:
                self._admin.revoke_token(f"helm-{kind}")
                print(f"Revoked the token helm-{kind}.")

    def _is_valid(self, token: str) -> bool:
        try:
            self._admin_with(token).members()
        except Unauthorized:
            return False
        return True

    def _admin_with(self, token: str) -> ClusterAdmin:
        addresses = [(node.host, node.http_port) for node in self._config.nodes]
        timeout_s = self._config.api.request_timeout_ms / 1000 + 2
        return ClusterAdmin(addresses, timeout_s=timeout_s, trust=trust_of(self._config.security), token=token)

    def _members(self) -> list[Document]:
        document = self._admin.members()
        if not document["cluster_id"] or document["joint"] or not document["committed"]:
            raise HookFailed("a membership change is in progress")
        return list(document["members"])

    def _is_pod(self, row: Document) -> bool:
        """Return whether the member runs in the StatefulSet. Members that have joined from outside are kept."""
        return f"{row['host']}.".startswith(f"{self._release.name}-{row['id']}.{self._release.name}.")

    def _staying(self) -> list[Document]:
        return [row for row in self._members() if row["name"] in self._wanted]

    def _leaving(self) -> list[Document]:
        return [row for row in self._members() if row["name"] not in self._wanted and self._is_pod(row)]


def changed_identity(release: Release, running: Document, cluster: config.Config) -> str:
    """Return the value with which the nodes would get other host names or keys, or an empty string."""
    if (nodes := checks.running_config(release).get("node")) and nodes[0]["host"] != cluster.nodes[0].host:
        return "domain"
    for volume in running["spec"]["template"]["spec"]["volumes"]:
        if volume["name"] == "all-keys" and volume["projected"]["sources"][0]["secret"]["name"] != release.keys_secret:
            return "existingSecret"
    return ""


def delete_stateful_set(release: Release) -> None:
    """Delete the nodes' StatefulSet, which Helm then creates again. Raises HookFailed until its pods are gone."""
    if kubernetes("DELETE", release.path("statefulsets", release.name), {"propagationPolicy": "Foreground"}):
        raise HookFailed("the pods of the earlier attempt to install the cluster have not stopped yet")


def before(release: Release) -> None:
    checks.check_image(release)
    checks.check_objects(release)
    running = kubernetes("GET", release.path("statefulsets", release.name))
    checks.check_restore(release, running)
    is_founded = bool(running and checks.is_founded(release, running))
    files, old_root = {}, ""
    if release.secure:
        if running:  # No node starts without this hash.
            old_root = read_secret(release, release.tokens_secret).get("root.sha256", b"").decode()
        files = fetch_keys(release, may_create=not (is_founded or old_root or release.existing_secret))
    cluster = config.load(CONFIG)
    checks.check_cluster_name(release, cluster.cluster.name)
    if not running or checks.awaits_restore(release, running):
        checks.check_kept_claims(release, len(cluster.nodes))
    names = set(release.extra_names)
    old_names = set(json.loads(annotation(running, "vaultdb/extra-names") or json.dumps(release.extra_names)))
    if release.existing_secret:
        check_keys(release, cluster, names - old_names)

    # Pods that wait for a restore never become ready, so a rolling restart could not correct or cancel it.
    is_changed = annotation(running, "vaultdb/values") != release.values_digest
    if running and is_changed and checks.awaits_restore(release, running):
        retry(lambda: delete_stateful_set(release), release.timeout_s)
        checks.check_restore(release, running)  # Its Job may have committed it meanwhile.
        running, old_root = None, ""

    # A rolling restart waits for each pod to become ready, which none does before the cluster has been founded.
    is_repair = running and not is_founded and is_changed
    if running and is_repair and running.get("status", {}).get("replicas") and not Cluster(release, cluster).exists():
        retry(lambda: delete_stateful_set(release), release.timeout_s)
        running, old_root = None, ""

    if running and (value := changed_identity(release, running, cluster)):
        Cluster(release, cluster).check_identities(value)
    is_resized = running and running["spec"]["replicas"] != len(cluster.nodes)
    if is_resized and old_root not in ("", cluster.security.root_token_sha256):
        raise HookFailed("the root token and the number of pods cannot change together; upgrade with the token first")
    if release.secure and not release.existing_secret:
        complete_keys(release, cluster, files, old_names - names)
    if release.secure and not old_root:
        update_secret(release, release.tokens_secret, {"root.sha256": cluster.security.root_token_sha256.encode()})
    # Other upgrades do not need the cluster, so that they can repair one that is down.
    if is_resized:
        retry(Cluster(release, cluster).prepare, min(RESIZE_WAIT_S, release.timeout_s))


def replace_waiting_pods(release: Release) -> None:
    """Delete the pods that still wait for a restore that was cancelled or corrected.

    With `kubectl apply`, the first hook runs too late to delete the StatefulSet, whose rolling restart then stops at
    the first pod, because that cannot become ready alone.
    """
    for number in range(len(release.claims)):
        pod = kubernetes("GET", path := release.path("pods", f"{release.name}-{number}"))
        if not pod or pod["status"]["phase"] != "Pending":
            continue
        awaited = [one["args"][0] for one in pod["spec"].get("initContainers", ()) if one["name"] == "restore"]
        if not awaited or restore_record(release, awaited[0])["state"] != "copying":
            continue
        found = kubernetes("GET", release.path("statefulsets", release.name))
        is_observed = found and found["status"].get("observedGeneration") == found["metadata"]["generation"]
        if not (found and is_observed and annotation(found, "vaultdb/values") == release.values_digest):
            raise HookFailed("the StatefulSet has not been updated yet")
        if pod["metadata"]["labels"]["controller-revision-hash"] != found["status"]["updateRevision"]:
            kubernetes("DELETE", path, {"preconditions": {"uid": pod["metadata"]["uid"]}})
            print(f"Replaced the pod {pod['metadata']['name']}, which was waiting for the restore {awaited[0]}.")


def connect(release: Release) -> Cluster:
    """Return the cluster, once its nodes accept the current root token."""
    if release.secure:  # `kubectl apply` starts both Jobs at once, so even the keys may not exist yet.
        fetch_keys(release, may_create=False)
        apply_root_token(release, config.load(CONFIG).security.root_token_sha256)
    return Cluster(release, config.load(CONFIG))


def after(release: Release) -> None:
    retry(lambda: replace_waiting_pods(release), release.timeout_s)
    # A restore may outlast Helm's timeout, so its Job takes the remaining steps.
    if not release.restore or restore_record(release, release.restore["id"])["state"] == "finished":
        retry(lambda: connect(release).finish(), release.timeout_s)


def main() -> None:
    os.umask(0o077)
    try:
        {"before": before, "after": after}[sys.argv[1]](Release(**json.loads(os.environ["RELEASE"])))
    except (HookFailed, VaultError) as error:
        sys.exit(f"Error: {error}")


if __name__ == "__main__":
    main()
