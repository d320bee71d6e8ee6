"""The Job that restores all volumes of a release from one backup, while restore-volume.py holds the nodes back.

The backup is uploaded, replayed from an archive, or taken from the most up-to-date volume. The ConfigMap NAME-restores,
which outlives the release, has a record for each `restore.id`. It passes through these states:

    copying     The volumes receive the new data next to what they have. Another attempt starts from the beginning.
    committed   All volumes have the data of one attempt, and the pods switch to it. It is never restored again.
    finished    The cluster runs, and the chart's tokens have been created.
"""

from __future__ import annotations

import contextlib
import dataclasses
import http.client
import json
import os
import shutil
import signal
import socket
import ssl
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, BinaryIO

import click
import hooks
from kube import Document, HookFailed, Release, kubernetes

from vaultdb import config
from vaultdb.cli.console import warn
from vaultdb.cli.moments import MOMENT
from vaultdb.errors import VaultError
from vaultdb.maintenance import verify
from vaultdb.maintenance.archive import lineage, replay
from vaultdb.maintenance.archive.store import open_store
from vaultdb.maintenance.restore import REVISIONS_BUMP
from vaultdb.net import tokens

BACKUP = Path("/var/lib/vaultdb/backup")
POD_WAIT_S = 3600


class NotReached(HookFailed):
    """A pod is not waiting for this restore, or its connection broke."""


class Records:
    """The records of all restores. A write fails if another Job has written since this one read them."""

    def __init__(self, release: Release) -> None:
        name, path = f"{release.name}-restores", release.path("configmaps")
        self._id, self._path = release.restore["id"], f"{path}/{name}"
        empty = {"metadata": {"name": name, "labels": release.labels}}
        self._load(kubernetes("GET", self._path) or kubernetes("POST", path, empty))

    def _load(self, found: Document | None) -> None:
        if found is None:
            raise HookFailed(f"{self._path} was deleted during the restore")
        self._version = found["metadata"]["resourceVersion"]
        self.all = {name: json.loads(text) for name, text in found.get("data", {}).items()}
        self.own: Document = self.all.get(self._id, {"state": "copying", "attempt": 0})

    def update(self, **fields: Any) -> None:
        patch = {"metadata": {"resourceVersion": self._version}, "data": {self._id: json.dumps(self.own | fields)}}
        self._load(kubernetes("PATCH", self._path, patch))


@dataclasses.dataclass(frozen=True)
class Pod:
    """A client of restore-volume.py."""

    node: config.NodeAddress
    restore_id: str
    attempt: int
    token: str

    def begin(self) -> Document:
        """Wait for the pod, and return the description of its present data, which is empty if it has none."""
        deadline, reported = time.monotonic() + POD_WAIT_S, ""
        while True:
            try:
                return dict(self._call("begin"))
            except NotReached as error:
                if time.monotonic() >= deadline:
                    raise
                if str(error) != reported:
                    print(f"Waiting: {(reported := str(error))}")
            time.sleep(2)

    def download(self) -> None:
        BACKUP.mkdir()
        for name in self._call("backup"):
            with self._request("GET", f"files/{name}") as response, (BACKUP / Path(name).name).open("wb") as file:
                shutil.copyfileobj(response, file)

    def restore(self, bump: int, *, keep_tokens: bool) -> str:
        for path in BACKUP.iterdir():
            with path.open("rb") as file, self._request("PUT", f"files/{path.name}", file) as response:
                response.read()
        return str(self._call("restore", bump=bump, keep_tokens=keep_tokens))

    def _call(self, step: str, **arguments: Any) -> Any:
        with self._request("POST", step, json.dumps(arguments).encode()) as response:
            return json.load(response)

    @contextlib.contextmanager
    def _request(self, method: str, step: str, body: bytes | BinaryIO = b"") -> Iterator[http.client.HTTPResponse]:
        node = self.node
        size_bytes = len(body) if isinstance(body, bytes) else os.fstat(body.fileno()).st_size
        headers = tokens.headers(self.token) | {"Content-Length": str(size_bytes)}
        connection = http.client.HTTPConnection(node.host, node.http_port, timeout=30)
        if self.token:
            context = ssl.create_default_context(cafile=hooks.KEYS / "ca.crt")
            connection = http.client.HTTPSConnection(node.host, node.http_port, timeout=30, context=context)
        try:
            connection.connect()
            connection.sock.settimeout(None)  # A step may take hours, so keepalives detect a pod that has vanished.
            connection.sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            for option in (socket.TCP_KEEPIDLE, socket.TCP_KEEPINTVL):
                connection.sock.setsockopt(socket.IPPROTO_TCP, option, 10)
            connection.request(method, f"/restore/{self.restore_id}/{node.name}/{self.attempt}/{step}", body, headers)
            with connection.getresponse() as response:
                if response.status == 404:
                    raise HookFailed(f"{node.name} is running, so its volume cannot be restored")
                if response.status != 200:
                    kind = NotReached if response.status == 503 else HookFailed
                    raise kind(f"{node.name}: {json.load(response)['detail']}")
                yield response
        except (OSError, ValueError, http.client.HTTPException) as error:
            raise NotReached(f"a request to the container `restore` of {node.host} failed: {error}") from error
        finally:
            connection.close()


def best_survivor(volumes: dict[str, Document]) -> str:
    """Return the name of the node with the newest log. Raises HookFailed where `vaultdb recover` would refuse."""
    for name, found in volumes.items():
        if "position" in found:
            print("{}: the last entry has term {} and index {}.".format(name, *found["position"]))
        else:
            print(f"{name}: {found.get('fault', 'the volume has no data')}.")
    logs = {name: found for name, found in volumes.items() if "position" in found}
    if not logs:
        raise HookFailed("no volume has readable data; restore a backup or the archive instead")
    if len({found["cluster_id"] for found in logs.values()} - {""}) > 1:
        clusters = ", ".join(f"{name} has {found['cluster_id']}" for name, found in logs.items())
        raise HookFailed(f"the volumes belong to different clusters ({clusters}); keep the claims of only one")
    best = max(logs, key=lambda name: logs[name]["position"])
    voters = logs[best]["voters"]
    if absent := [f"node{one}" for one in voters if f"node{one}" not in volumes]:
        warn(f"these voters have no pod in this release, and are assumed to be lost: {', '.join(absent)}.")
    # A node that lost its volume may have copied the leader's log since, but the cluster does not count it.
    left = sum(found["id"] in voters and not found["is_replacement"] for found in logs.values())
    if left > len(voters) // 2:
        raise HookFailed(
            f"recovery is not needed: a majority ({left} of the {len(voters)} voters) still have their data. Cancel"
            " the restore, and no writes will be lost. If a node has unusable data, delete its claim, and try again"
        )
    return best


def fetch_backup(wanted: Document, cluster: config.Config, pods: dict[str, Pod]) -> str:
    """Check the volumes, and put the backup in BACKUP. Return the location of its archive, if it came from one."""
    source = wanted["from"]
    until = replay.until_of(MOMENT.convert(wanted["at"], None, None) if wanted["at"] != "" else None)
    if source == "upload":
        print("Waiting for the upload of the backup.")
        while not BACKUP.exists():
            time.sleep(1)
    volumes = {name: pod.begin() for name, pod in pods.items()}
    if source == "volumes":
        best = best_survivor(volumes)
        print(f"Recovering from {best}. Writes after its last entry are lost, even if they were acknowledged.")
        cluster_id, (_, index) = volumes[best]["cluster_id"], volumes[best]["position"]
        if cluster.backup.archive and (warning := lineage.compare_survivor(cluster.backup.archive, cluster_id, index)):
            warn(warning)
        pods[best].download()
        return ""
    if (taken := [name for name, found in volumes.items() if found]) and not wanted["replaceData"]:
        raise HookFailed(f"data already exists on {', '.join(taken)}; set restore.replaceData=true to move it aside")
    if source == "upload":
        return ""
    location = str(cluster.backup.archive if source == "archive" else source)
    timeline = replay.choose_timeline(open_store(location), until, wanted["timeline"] or None)
    replay.write_backup(timeline, until, cluster.storage, BACKUP, on_damaged_base=lambda error: warn(str(error)))
    print(f"Replayed the timeline {timeline.name}.")
    return location


def restore_volumes(wanted: Document, cluster: config.Config, records: Records, token: str) -> None:
    records.update(attempt=records.own["attempt"] + 1, values=wanted)
    pods = {node.name: Pod(node, wanted["id"], records.own["attempt"], token) for node in cluster.nodes}
    source = fetch_backup(wanted, cluster, pods)
    revision = verify.load(BACKUP).revision
    given = wanted["bumpRevisions"] or None
    bump = lineage.choose_bump([cluster.backup.archive], revision, given, must_agree=False, warn=warn, source=source)
    # The clusters of earlier restores have used revisions too, even if they were never archived.
    earlier = max(record.get("revision", 0) for record in records.all.values())
    bump = max(bump, earlier + (given or REVISIONS_BUMP) - revision)
    print(f"Copying revision {revision} to {', '.join(pods)}.")
    with ThreadPoolExecutor(len(pods)) as threads:
        output, *_ = threads.map(lambda pod: pod.restore(bump, keep_tokens=wanted["keepTokens"]), pods.values())
    records.update(state="committed", revision=revision + bump)
    shutil.rmtree(BACKUP)
    # The chart starts the nodes and creates its tokens itself. If those were all the tokens, their heading goes too.
    lines = [line for line in output.splitlines() if not line.startswith(("Restored ", "  vaultdb token create helm-"))]
    print("\n".join(lines[:-1] if lines[-1].endswith(":") else lines))
    print(f"All volumes are restored, and the nodes are starting. The next revision is {revision + bump + 1}.")


def run(release: Release) -> None:
    records = Records(release)
    if records.own["state"] == "copying":
        token = hooks.fetch_keys(release, may_create=False)["token"].decode().strip() if release.secure else ""
        restore_volumes(release.restore, config.load(hooks.CONFIG), records, token)
    if records.own["state"] == "committed":
        hooks.after(dataclasses.replace(release, restore={}, timeout_s=POD_WAIT_S))
        records.update(state="finished")
    print(f"The restore {release.restore['id']} is finished.")


def upload(release: Release) -> None:
    """Unpack the tar file on standard input for the Job's main process. If that fails, it can be sent again."""
    if release.restore["from"] != "upload" or BACKUP.exists() or Records(release).own["state"] != "copying":
        raise HookFailed("this restore is not waiting for an upload")
    with tempfile.TemporaryDirectory(dir=BACKUP.parent) as scratch:
        path = Path(scratch, "backup.tar")
        with path.open("wb") as file:
            shutil.copyfileobj(sys.stdin.buffer, file)
        try:
            with verify.as_directory(path, path.parent) as directory:
                verify.check_files(directory, manifest := verify.load(directory), lambda _: None)
                directory.rename(BACKUP)
        except VaultError as error:
            raise HookFailed(str(error).replace(str(path), "the upload")) from error
    print(f"Received a backup of the cluster {manifest.cluster} as of {manifest.created}.")


def main() -> None:
    os.umask(0o077)
    signal.signal(signal.SIGTERM, lambda *_: os._exit(1))  # The first process of a container has no default handler.
    try:
        {"run": run, "upload": upload}[sys.argv[1]](Release(**json.loads(os.environ["RELEASE"])))
    except (HookFailed, VaultError, OSError, click.UsageError) as error:
        sys.exit(f"Error: {error}")


if __name__ == "__main__":
    main()
