"""The chart's hooks, which run before and after every installation, upgrade and rollback.

    before   creates missing keys, adds new nodes as learners, and takes the votes from the nodes that will leave
    after    creates the pods' tokens, gives the votes to as many nodes as `replicas` says, and removes those that left

A node is thus a member for as long as its pod runs, and has a vote only while its pod is wanted. No pod needs the
second hook to become ready, because `helm --wait` runs that hook only once all are. Every step looks at the current
state first, so the next upgrade completes an interrupted one.
"""

from __future__ import annotations

import base64
import dataclasses
import datetime
import http.client
import json
import os
import re
import ssl
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from cryptography import x509

from vaultdb import config
from vaultdb.client.admin import ClusterAdmin
from vaultdb.errors import Unauthorized, VaultError
from vaultdb.net import tokens
from vaultdb.net.hosts import canonical
from vaultdb.net.tls import trust_of

CONFIG = "/etc/vaultdb/production.toml"
KEYS = Path("/etc/vaultdb/keys")
ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")
RENEW_BEFORE = datetime.timedelta(days=365)
RESIZE_WAIT_S = 60
"""How long the first hook waits for the cluster to allow a change of its size."""

Document = dict[str, Any]


class HookFailed(Exception):
    """A step cannot be completed now. The message gives the reason."""


@dataclasses.dataclass(frozen=True)
class Release:
    """What templates/hooks.yaml passes in the variable RELEASE."""

    name: str
    namespace: str
    replicas: int
    secure: bool
    existing_secret: str
    client_names: list[str]
    """The names besides its own for which a node's certificate must be valid."""
    monitor_names: list[str]
    token_rights: dict[str, list[str]]
    timeout_s: int

    @property
    def keys_secret(self) -> str:
        return self.existing_secret or f"{self.name}-keys"

    @property
    def tokens_secret(self) -> str:
        return f"{self.name}-tokens"


def kubernetes(method: str, path: str, body: Document | None = None) -> Document | None:
    """Send a request to the API server. Return None if the object does not exist."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(ACCOUNT / "ca.crt")
    host, port = os.environ["KUBERNETES_SERVICE_HOST"], int(os.environ["KUBERNETES_SERVICE_PORT"])
    headers = {
        "Authorization": f"Bearer {(ACCOUNT / 'token').read_text()}",
        "Content-Type": "application/merge-patch+json" if method == "PATCH" else "application/json",
    }
    connection = http.client.HTTPSConnection(host, port, timeout=60, context=context)
    try:
        connection.request(method, path, None if body is None else json.dumps(body), headers)
        response = connection.getresponse()
        text = response.read().decode()
    except (OSError, http.client.HTTPException) as error:
        raise HookFailed(f"the Kubernetes API server did not answer: {error}") from error
    if response.status == 404:
        return None
    if response.status >= 300:
        raise HookFailed(f"Kubernetes refused {method} {path}: {text}")
    return dict(json.loads(text))


def read_secret(release: Release, name: str) -> dict[str, bytes]:
    found = kubernetes("GET", f"/api/v1/namespaces/{release.namespace}/secrets/{name}") or {}
    return {file: base64.b64decode(text) for file, text in found.get("data", {}).items()}


def update_secret(release: Release, name: str, files: dict[str, bytes]) -> None:
    """Set `files` in a Secret. Helm does not own it, so it outlives the release, as the volumes do."""
    path = f"/api/v1/namespaces/{release.namespace}/secrets"
    data = {file: base64.b64encode(content).decode() for file, content in files.items()}
    if kubernetes("PATCH", f"{path}/{name}", {"data": data}) is None:
        kubernetes("POST", path, {"metadata": {"name": name, "labels": {"app": release.name}}, "data": data})


def vaultdb(*arguments: str) -> None:
    done = subprocess.run(["vaultdb", *arguments, "--config", CONFIG], capture_output=True, text=True)
    if done.returncode:
        raise HookFailed(done.stderr.strip().rpartition("Error: ")[2])


def retry(step: Callable[[], None], timeout_s: float) -> None:
    deadline, reported = time.monotonic() + timeout_s, ""
    while True:
        try:
            return step()
        except (HookFailed, VaultError) as error:
            if time.monotonic() >= deadline:
                raise
            if str(error) != reported:
                reported = str(error)
                print(f"Waiting: {reported}")
        time.sleep(2)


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


def check_keys(release: Release, cluster: config.Config) -> None:
    """Raise HookFailed unless the user's own Secret has all that the pods need."""
    shared = ["ca.crt", "peers", *(["client.crt", "client.key"] if cluster.security.client_certs != "none" else [])]
    files = [*shared, *(f"{node.name}.peer-key" for node in cluster.nodes)]
    service = f"{release.name}-client.{release.namespace}.svc"
    hosts = {node.name: [node.host, service] for node in cluster.nodes} | {"monitor": []}
    faults = [f"{file} is missing" for file in files if not (KEYS / file).exists()]
    faults += filter(None, (certificate_fault(name, hosts[name], datetime.timedelta()) for name in hosts))
    if faults:
        advice = f"Create keys with `vaultdb config keys --alt-name {service}`"
        raise HookFailed(f"the Secret {release.keys_secret} cannot be used: {'; '.join(faults)}. {advice}")


def complete_keys(release: Release, cluster: config.Config, before: dict[str, bytes]) -> None:
    """Create keys for new nodes, and renew the certificates that lack a name or are in their last year."""

    def create(names: list[str], alt_names: list[str], *options: str) -> None:
        if not names:
            return
        if before and "ca.key" not in before:
            raise HookFailed(
                f"{', '.join(names)} need new certificates, but the Secret {release.keys_secret} lacks `ca.key`; add"
                " that file, or supply all keys with the value `existingSecret`"
            )
        vaultdb("config", "keys", *names, *options, *(f"--alt-name={name}" for name in alt_names))
        print(f"Created certificates for {', '.join(names)}.")

    def renew(hosts: dict[str, list[str]], alt_names: list[str]) -> None:
        due = [name for name in hosts if certificate_fault(name, [*hosts[name], *alt_names], RENEW_BEFORE)]
        create(due, alt_names, "--certificates-only")

    create([node.name for node in cluster.nodes if f"{node.name}.peer-key" not in before], release.client_names)
    renew({node.name: [node.host] for node in cluster.nodes}, release.client_names)
    renew({"monitor": []}, release.monitor_names)
    if cluster.security.client_certs != "none":
        renew({"client": []}, [])
    update_secret(release, release.keys_secret, {path.name: path.read_bytes() for path in KEYS.iterdir()})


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

    def finish(self) -> None:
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
        """Change the voters in one step. The command refuses unless all the new voters are up and have caught up."""
        ranked = sorted(self._staying(), key=lambda row: (row["role"] == "learner", row["id"]))
        outside = [row for row in self._members() if not self._is_pod(row) and row["role"] != "learner"]
        names = [row["name"] for row in (*ranked[: self._release.replicas], *outside)]
        vaultdb("switchover", *names, "--yes")
        print(f"The voters are now {', '.join(names)}.")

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


def before(release: Release) -> None:
    running = kubernetes("GET", f"/apis/apps/v1/namespaces/{release.namespace}/statefulsets/{release.name}")
    if running and running["metadata"].get("annotations", {}).get("vaultdb/secure") == json.dumps(not release.secure):
        raise HookFailed(
            "`secure` cannot change while the nodes run, because encrypted and unencrypted nodes cannot communicate."
            " Uninstall the release, which keeps the volumes, and install it again"
        )
    files = fetch_keys(release, may_create=not (running or release.existing_secret)) if release.secure else {}
    cluster = config.load(CONFIG)
    if release.secure:
        if release.existing_secret:
            check_keys(release, cluster)
        else:
            complete_keys(release, cluster, files)
        update_secret(release, release.tokens_secret, {"root.sha256": cluster.security.root_token_sha256.encode()})
    # Other upgrades do not need the cluster, so that they can repair one that is down.
    if running and running["spec"]["replicas"] != len(cluster.nodes):
        retry(Cluster(release, cluster).prepare, min(RESIZE_WAIT_S, release.timeout_s))


def after(release: Release) -> None:
    if release.secure:
        fetch_keys(release, may_create=False)
    retry(Cluster(release, config.load(CONFIG)).finish, release.timeout_s)


def main() -> None:
    os.umask(0o077)
    try:
        {"before": before, "after": after}[sys.argv[1]](Release(**json.loads(os.environ["RELEASE"])))
    except (HookFailed, VaultError) as error:
        sys.exit(f"Error: {error}")


if __name__ == "__main__":
    main()
