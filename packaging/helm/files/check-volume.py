"""The last init container of a node. It fails unless the node may run on the data that the volume has.

Kubernetes keeps the volumes of the pods that a StatefulSet no longer has. Such data may date from before the node was
removed, or belong to a cluster that a restore has replaced. It is moved aside only while another pod serves, because
empty nodes could otherwise found a cluster. The argument is the host name of the Service for clients.

The records of the restores (restore.py) are mounted whatever the values are, so they also apply after a rollback.
"""

from __future__ import annotations

import http.client
import json
import os
import shutil
import ssl
import sys
import time
from pathlib import Path
from typing import Any

from vaultdb.errors import NotFound, VaultError
from vaultdb.maintenance.loginspect import end_of
from vaultdb.runtime.checkpoint import sync_directory

DATA = Path("/var/lib/vaultdb")
KEYS = Path("/etc/vaultdb/keys")
RECORDS = Path("/etc/vaultdb/restores")
ATTEMPTS = 5
MANUAL = "See docs/operating/kubernetes-backup.md#pods-that-do-not-start."


def members(host: str) -> dict[str, Any] | None:
    """Return the committed membership according to the leader, or None if the cluster cannot tell."""
    token = KEYS / "token"
    headers = {"Authorization": f"Bearer {token.read_text().strip()}"} if token.exists() else {}
    for _ in range(ATTEMPTS):
        connection = http.client.HTTPConnection(host, 11000, timeout=3)
        if KEYS.exists():
            context = ssl.create_default_context(cafile=KEYS / "ca.crt")
            connection = http.client.HTTPSConnection(host, 11000, timeout=3, context=context)
        try:
            connection.request("GET", "/cluster/members", headers=headers)
            response = connection.getresponse()
            if response.status == 401:
                return None
            if response.status == 200 and (document := json.load(response))["committed"] and document["cluster_id"]:
                return dict(document)
        except ConnectionRefusedError:  # No pod is ready, so the cluster may be waiting for this one.
            return None
        except (OSError, http.client.HTTPException) as error:
            print(f"Cannot ask {host} for the members: {error}")
        time.sleep(1)
    return None


def cluster_of(directory: Path) -> str | None:
    """Return the id of the cluster that a node's data belongs to, an empty string if it has never belonged to one, or
    None if its log cannot be read.
    """
    try:
        return end_of(directory).cluster_id
    except (NotFound, FileNotFoundError):
        return ""
    except (VaultError, OSError):
        return None


def last_restore() -> dict[str, Any]:
    """Return the record of the latest restore that was committed, with its `id`. It is empty if there is none."""
    records = [json.loads(path.read_text()) | {"id": path.name} for path in RECORDS.glob("[!.]*")]
    return max((one for one in records if one["state"] != "copying"), key=lambda one: one["revision"], default={})


def empty_marker(restore: dict[str, Any]) -> Path:
    """This file shows that the volume was empty after the restore, as it is when a release has started afresh."""
    return DATA / f"empty-after-{restore['cluster_id']}"


def is_replaced(cluster_id: str | None, restore: dict[str, Any]) -> bool:
    """Return whether `restore` has replaced the cluster `cluster_id`, whose data is on this volume."""
    return (
        bool(cluster_id) and restore.get("cluster_id", cluster_id) != cluster_id and not empty_marker(restore).exists()
    )


def move_aside(name: str, suffix: str) -> Path:
    (DATA / f"{name}.rebuild.json").unlink(missing_ok=True)
    return (DATA / name).rename(DATA / f"{name}.{suffix}-{time.time():.0f}")


def put_in_place(name: str, restore: dict[str, Any]) -> None:
    """Switch to the data that `restore` has prepared on this volume, if there is any."""
    if restore and (new := DATA / "restore" / restore["id"] / str(restore["attempt"]) / "data" / name).exists():
        if "volumes" not in restore and cluster_of(DATA / name) == cluster_of(new):
            return  # Under chart 0.7.0, a pod that had missed the switch could join the cluster, and keep this copy.
        (DATA / f"{name}.rebuild.json").unlink(missing_ok=True)
        if (DATA / name).exists():
            aside = move_aside(name, "old")
            print(f"Moved the previous data to {aside}. Keep it until you have checked the restored cluster.")
        new.rename(DATA / name)
        sync_directory(DATA)
        print(f"{name} now has the restored data.")


def check_empty(name: str, restore: dict[str, Any], host: str) -> None:
    if restore.get("state") == "committed" and members(host) is None:
        sys.exit(
            f"{name} lacks the data of the restore {restore['id']}, so it waits for the restored cluster. {MANUAL}"
        )
    if "cluster_id" in restore:
        empty_marker(restore).touch()
        sync_directory(DATA)


def retire_replaced(name: str, restore: dict[str, Any], host: str) -> None:
    reason = f"The data of {name} belongs to a cluster that the restore {restore['id']} has replaced."
    if (members(host) or {}).get("cluster_id") != restore["cluster_id"]:
        sys.exit(f"{reason} It stays in place, and the node does not start until the restored cluster runs. {MANUAL}")
    print(f"{reason} It was moved to {move_aside(name, 'old')}.")


def check_membership(name: str, cluster_id: str | None, host: str) -> None:
    if (document := members(host)) is None:
        return
    if cluster_id and cluster_id != document["cluster_id"]:
        sys.exit(
            f"The data of {name} belongs to the cluster {cluster_id}, and not to the running cluster"
            f" {document['cluster_id']}. It may be the only copy, so it stays in place, and the node does not start."
            f" {MANUAL}"
        )
    is_rebuilding = (DATA / f"{name}.rebuild.json").exists()  # A rebuild removes and adds the node itself.
    is_restored = (DATA / name / "restored.json").exists()  # The node has not run on this data yet.
    # A learner has no incarnation until the leader has accepted its log, so nothing depends on that log.
    is_member = any(
        row["role"] != "learner" or row["incarnation"] for row in document["members"] if row["name"] == name
    )
    if is_rebuilding or is_restored or is_member:
        return
    if cluster_id:
        print(f"Moved the data from before {name} was removed to {move_aside(name, 'removed')}. You can delete it.")
    else:
        aside = move_aside(name, "old")
        print(f"Moved the data of {name} to {aside}. Its log is empty or damaged, so its cluster is unknown.")


def main() -> None:
    name, host, restore = f"node{os.environ['HOSTNAME'].rpartition('-')[2]}", sys.argv[1], last_restore()
    put_in_place(name, restore)
    shutil.rmtree(DATA / "restore", ignore_errors=True)  # The copies of a cancelled restore may have filled the volume.
    cluster_id = cluster_of(DATA / name)
    if cluster_id == "":
        check_empty(name, restore, host)
    if is_replaced(cluster_id, restore):
        retire_replaced(name, restore, host)
    elif (DATA / name).exists():
        check_membership(name, cluster_id, host)


if __name__ == "__main__":
    main()
