"""The Job that restores all volumes of a release from one backup, while restore-volume.py holds the nodes back.

The backup is uploaded, replayed from an archive, or taken from the most up-to-date volume. The ConfigMap NAME-restores,
which outlives the release, has a record for each `restore.id`. It passes through these states:

    copying     The volumes receive the new data next to what they have. Another attempt starts from the beginning.
    committed   All volumes have the data of one attempt, and the pods switch to it. It is never restored again.
    finished    The cluster has shown the restored revision, and the chart's tokens have been created.

A committed record has the new cluster's id and revision, and the names of its voters' volumes.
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
from typing import Any, BinaryIO, NamedTuple

import checks
import click
import hooks
from kube import Document, HookFailed, Release, Unrecoverable, kubernetes, retry
from pydantic import TypeAdapter

from vaultdb import config
from vaultdb.cli.console import warn
from vaultdb.cli.moments import MOMENT
from vaultdb.errors import NotFound, VaultError
from vaultdb.maintenance import stopped_node, survivors, verify
from vaultdb.maintenance.archive import lineage, replay
from vaultdb.maintenance.archive.store import is_tar_url, open_store
from vaultdb.maintenance.loginspect import LogEnd
from vaultdb.maintenance.restore import REVISIONS_BUMP, describe_backup
from vaultdb.net import tokens

BACKUP = Path("/var/lib/vaultdb/backup")
POD_WAIT_S = 3600


class NotReached(HookFailed):
    """A pod is not waiting for this restore, or its connection broke."""


class Restored(NamedTuple):
    """What a pod reports about its new data."""

    cluster_id: str
    keys: int
    notice: str
    warning: str


class Records:
    """The records of all restores. A write fails if another Job has written since this one read them."""

    def __init__(self, release: Release) -> None:
        name, path = f"{release.name}-restores", release.path("configmaps")
        self._release, self._id, self._path = release, release.restore["id"], f"{path}/{name}"
        empty = {"metadata": {"name": name, "labels": release.labels}}
        self._load(kubernetes("GET", self._path) or kubernetes("POST", path, empty))

    def _load(self, found: Document | None) -> None:
        if found is None:
            raise HookFailed(f"{self._path} was deleted during the restore")
        self._version = found["metadata"]["resourceVersion"]
        self.all = {name: json.loads(text) for name, text in found.get("data", {}).items()}
        self.own: Document = self.all.get(self._id, {"state": "copying", "attempt": 0})

    def commit(self, cluster_id: str, revision: int) -> None:
        claims = self._release.claims[: self._release.replicas]
        volumes = {claim: checks.volume_of(self._release, claim) for claim in claims}
        self.update(state="committed", cluster_id=cluster_id, revision=revision, volumes=volumes)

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

    def make_room(self, backup_bytes: int) -> None:
        self._call("make_room", backup_bytes=backup_bytes)

    def restore(self, bump: int, *, keep_tokens: bool) -> Restored:
        for path in BACKUP.iterdir():
            with path.open("rb") as file, self._request("PUT", f"files/{path.name}", file) as response:
                response.read()
        return Restored(**self._call("restore", bump=bump, keep_tokens=keep_tokens))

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


def best_survivor(cluster: config.Config, volumes: dict[str, Document]) -> survivors.Survivor:
    """Return the node with the newest log. The data of a replaced cluster counts only if there is no other."""
    readable = {name: found for name, found in volumes.items() if "end" in found}
    current = {name: found for name, found in readable.items() if not found["is_replaced"]}
    for name in sorted(volumes.keys() - current.keys()):
        reason = "an earlier restore has replaced its cluster" if name in readable else "the volume has no data"
        print(f"{name}: {volumes[name].get('fault', reason)}.")
    logs = [
        survivors.Survivor(name, TypeAdapter(LogEnd).validate_json(json.dumps(found["end"])))
        for name, found in (current or readable).items()
    ]
    if (best := survivors.newest(logs)) is None:
        raise HookFailed("no volume has readable data; restore a backup or the archive instead")
    print(*survivors.describe(best.end, logs), sep="\n")
    clusters = ", ".join(f"{one.name} has {one.end.cluster_id}" for one in logs)
    nodes = [stopped_node.StoppedNode(cluster.node(one.end.node), one.end) for one in logs]
    stopped_node.check_one_cluster(nodes, f"keep the claims of only one ({clusters})")
    if current:
        advice = "Cancel the restore, and no writes will be lost. If a node has unusable data, delete its claim"
        survivors.check_minority(best.end, logs, f"{advice}, and try again")
    else:
        warn("only data from before an earlier restore is left, so it lacks all writes of the restored cluster.")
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
        best, end = best_survivor(cluster, volumes)
        print(f"Recovering from {best}. Writes after its last entry are lost, even if they were acknowledged.")
        archive = cluster.backup.archive
        if archive and (warning := lineage.compare_survivor(archive, end.cluster_id, end.index)):
            warn(warning)
        pods[best].download()
        return ""
    if (taken := [name for name, found in volumes.items() if found]) and not wanted["replaceData"]:
        raise HookFailed(f"data already exists on {', '.join(taken)}; set restore.replaceData=true to move it aside")
    if source == "upload":
        return ""
    location = str(cluster.backup.archive if source == "archive" else source)
    try:
        timeline = replay.choose_timeline(open_store(location), until, wanted["timeline"] or None)
    except NotFound as error:
        if is_tar_url(location):
            raise HookFailed(f"{error}. To restore a tar file, set restore.from=upload") from error
        raise
    replay.write_backup(timeline, until, cluster.storage, BACKUP, on_damaged_base=lambda error: warn(str(error)))
    print(f"Replayed the timeline {timeline.name}.")
    return location


def restore_volumes(wanted: Document, cluster: config.Config, records: Records, token: str) -> tuple[str, int]:
    """Prepare the new data on all volumes, and return the id and the revision of the new cluster."""
    records.update(attempt=records.own["attempt"] + 1, values=wanted)
    pods = {node.name: Pod(node, wanted["id"], records.own["attempt"], token) for node in cluster.nodes}
    source = fetch_backup(wanted, cluster, pods)
    manifest = verify.load(BACKUP)
    revision = manifest.revision
    given = wanted["bumpRevisions"] or None
    bump = lineage.choose_bump([cluster.backup.archive], revision, given, must_agree=False, warn=warn, source=source)
    # The clusters of earlier restores have used revisions too, even if they were never archived.
    earlier = max(record.get("revision", 0) for record in records.all.values())
    bump = max(bump, earlier + (given or REVISIONS_BUMP) - revision)
    for pod in pods.values():
        pod.make_room(manifest.total_bytes)
    print(f"Copying revision {revision} to {', '.join(pods)}.")
    with ThreadPoolExecutor(len(pods)) as threads:
        first, *others = threads.map(lambda pod: pod.restore(bump, keep_tokens=wanted["keepTokens"]), pods.values())
    if any(other.cluster_id != first.cluster_id for other in others):
        raise HookFailed("some pods have not received the new configuration yet; run the restore again")
    shutil.rmtree(BACKUP)
    print(*filter(None, [describe_backup(manifest, first.keys), first.notice]), sep="\n")
    if first.warning:
        warn(first.warning)
    return first.cluster_id, revision + bump


def finish(release: Release, record: Document) -> None:
    checks.check_restored_volumes(release, record)
    cluster = hooks.connect(release)
    cluster_id, revision = cluster.position()
    if revision < record["revision"] or cluster_id != record.get("cluster_id", cluster_id):
        raise Unrecoverable(
            f"the running cluster ({cluster_id}, at revision {revision}) does not have the restored data, which begins"
            f" at revision {record['revision']}; {checks.RESTORE_AGAIN}"
        )
    cluster.finish()


def run(release: Release) -> None:
    records = Records(release)
    if records.own["state"] == "finished":
        print(f"The restore {release.restore['id']} has already run, and is not repeated; {checks.RESTORE_AGAIN}.")
        return
    if records.own["state"] == "copying":
        token = hooks.fetch_keys(release, may_create=False)["token"].decode().strip() if release.secure else ""
        cluster_id, revision = restore_volumes(release.restore, config.load(hooks.CONFIG), records, token)
        records.commit(cluster_id, revision)
        print(f"All volumes have the data, and the nodes are starting. The next revision is {revision + 1}.")
    retry(lambda: finish(release, records.own), POD_WAIT_S)
    Records(release).update(state="finished")  # `Cluster.finish` may have added the cluster's id.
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
    os.environ["TZ"] = "UTC"  # `extraEnv` must not change the meaning of `restore.at`.
    time.tzset()
    signal.signal(signal.SIGTERM, lambda *_: os._exit(1))  # The first process of a container has no default handler.
    try:
        {"run": run, "upload": upload}[sys.argv[1]](Release(**json.loads(os.environ["RELEASE"])))
    except (HookFailed, VaultError, OSError, click.UsageError) as error:
        sys.exit(f"Error: {error}")


if __name__ == "__main__":
    main()
