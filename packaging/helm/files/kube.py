"""The release that a hook works on, and a minimal client for the Kubernetes API."""

from __future__ import annotations

import base64
import contextlib
import dataclasses
import http.client
import json
import os
import re
import ssl
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from vaultdb.errors import VaultError

ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")

Document = dict[str, Any]


class HookFailed(Exception):
    """A step cannot be completed now. The message gives the reason."""


class Unrecoverable(HookFailed):
    """A step cannot succeed later either, so it is not retried."""


@dataclasses.dataclass(frozen=True)
class Release:
    """The values that templates/_release.tpl passes in the variable RELEASE."""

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
    extra_names: list[str]
    cluster_domain: str
    claims: list[str]
    """The names of all claims that the nodes can have."""
    labels: dict[str, str]
    """The labels of the Secrets that the hooks create."""
    owner: str
    """The Helm release, and this chart's place among its subcharts."""
    values_digest: str
    app_version: str
    restore: Document
    """The values that say what to restore. It is empty if there is no restore."""

    def path(self, kind: str, name: str = "") -> str:
        """Return the API path of an object, or of all objects of this kind."""
        group = "apis/apps" if kind == "statefulsets" else "api"
        return f"/{group}/v1/namespaces/{self.namespace}/{kind}/{name}".rstrip("/")

    @property
    def keys_secret(self) -> str:
        return self.existing_secret or f"{self.name}-keys"

    @property
    def tokens_secret(self) -> str:
        return f"{self.name}-tokens"


def kubernetes(method: str, path: str, body: Document | list[Document] | None = None) -> Document | None:
    """Send a request to the API server. Return None if the object does not exist."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(ACCOUNT / "ca.crt")
    host, port = os.environ["KUBERNETES_SERVICE_HOST"], int(os.environ["KUBERNETES_SERVICE_PORT"])
    patch = "json-patch" if isinstance(body, list) else "merge-patch"
    headers = {
        "Authorization": f"Bearer {(ACCOUNT / 'token').read_text()}",
        "Content-Type": f"application/{patch}+json" if method == "PATCH" else "application/json",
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
        with contextlib.suppress(ValueError, KeyError):  # The message may quote the whole object before the reason.
            text = re.sub(r'"{.{200,}}": ', "", json.loads(text)["message"])
        raise HookFailed(f"Kubernetes refused {method} {path}: {text}")
    return dict(json.loads(text))


def annotation(found: Document | None, name: str) -> str:
    return str(found["metadata"].get("annotations", {}).get(name, "")) if found else ""


def restore_records(release: Release) -> dict[str, Document]:
    """Return the records of all restores by id. restore.py describes them."""
    found = kubernetes("GET", release.path("configmaps", f"{release.name}-restores")) or {}
    return {name: json.loads(text) for name, text in found.get("data", {}).items()}


def restore_record(release: Release, restore_id: str) -> Document:
    return restore_records(release).get(restore_id, {"state": "copying"})


def last_restore(release: Release) -> tuple[str, Document]:
    """Return the id and the record of the latest restore that was committed. Both are empty if there is none."""
    committed = [(name, record) for name, record in restore_records(release).items() if record["state"] != "copying"]
    return max(committed, key=lambda one: one[1]["revision"], default=("", {}))


def read_secret(release: Release, name: str) -> dict[str, bytes]:
    found = kubernetes("GET", release.path("secrets", name)) or {}
    return {file: base64.b64decode(text) for file, text in found.get("data", {}).items()}


def update_secret(release: Release, name: str, files: dict[str, bytes]) -> None:
    """Set `files` in a Secret. Helm does not own it, so it outlives the release, as the volumes do."""
    path = release.path("secrets")
    data = {file: base64.b64encode(content).decode() for file, content in files.items()}
    secret = {"metadata": {"name": name, "labels": release.labels}, "data": data}
    if kubernetes("PATCH", f"{path}/{name}", secret) is None:
        kubernetes("POST", path, secret)


def retry(step: Callable[[], object], timeout_s: float) -> None:
    deadline, reported = time.monotonic() + timeout_s, ""
    while True:
        try:
            step()
            return
        except (HookFailed, VaultError) as error:
            if time.monotonic() >= deadline or isinstance(error, Unrecoverable):
                raise
            if str(error) != reported:
                reported = str(error)
                print(f"Waiting: {reported}")
        time.sleep(2)
