"""The init container of a node. It moves the data aside if it dates from before the node was removed from the cluster.

Kubernetes keeps the volumes of the pods that a shrinking StatefulSet deletes, but a cluster never accepts the data of a
removed member again. The argument is the host name of the Service for clients.
"""

from __future__ import annotations

import http.client
import json
import os
import ssl
import sys
import time
from pathlib import Path
from typing import Any

from vaultdb.errors import VaultError

DATA = Path("/var/lib/vaultdb")
KEYS = Path("/etc/vaultdb/keys")
ATTEMPTS = 5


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
            if response.status == 200 and (document := json.load(response))["committed"]:
                return dict(document)
        except ConnectionRefusedError:  # No pod is ready, so the cluster may be waiting for this one.
            return None
        except (OSError, http.client.HTTPException) as error:
            print(f"Cannot ask {host} for the members: {error}")
        time.sleep(1)
    return None


def cluster_of(directory: Path) -> str:
    """Return the id of the cluster that a node's data belongs to, or an empty string if its log does not show one."""
    from vaultdb.maintenance.loginspect import end_of  # It takes a while to load, and most starts do not need it.

    try:
        return end_of(directory).cluster_id
    except (VaultError, OSError):
        return ""


def main() -> None:
    name = f"node{os.environ['HOSTNAME'].rpartition('-')[2]}"
    is_rebuilding = (DATA / f"{name}.rebuild.json").exists()  # A rebuild removes and adds the node itself.
    is_restored = (DATA / name / "restored.json").exists()  # The node has not run on this data yet.
    if not (DATA / name).exists() or is_rebuilding or is_restored or (document := members(sys.argv[1])) is None:
        return
    # A learner has no incarnation until the leader has accepted its log, so nothing depends on that log.
    if any(row["role"] != "learner" or row["incarnation"] for row in document["members"] if row["name"] == name):
        return
    cluster_id = cluster_of(DATA / name)
    if cluster_id == document["cluster_id"]:
        aside = (DATA / name).rename(DATA / f"{name}.removed-{time.time():.0f}")
        print(f"Moved the data from before {name} was removed to {aside}. You can delete it.")
    elif cluster_id:
        print(
            f"The data of {name} belongs to the cluster {cluster_id}, and not to the running cluster"
            f" {document['cluster_id']}. It may be the only copy, so it stays in place, and the node cannot join."
            " See docs/operating/kubernetes-backup.md."
        )
    else:
        aside = (DATA / name).rename(DATA / f"{name}.old-{time.time():.0f}")
        print(f"Moved the data of {name} to {aside}. Its log is empty or damaged, so its cluster is unknown.")


if __name__ == "__main__":
    main()
