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

DATA = Path("/var/lib/vaultdb")
KEYS = Path("/etc/vaultdb/keys")
ATTEMPTS = 5


def members(host: str) -> list[dict[str, Any]] | None:
    """Return the committed members according to the leader, or None if the cluster cannot tell."""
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
                return list(document["members"])
        except ConnectionRefusedError:  # No pod is ready, so the cluster may be waiting for this one.
            return None
        except (OSError, http.client.HTTPException) as error:
            print(f"Cannot ask {host} for the members: {error}")
        time.sleep(1)
    return None


def main() -> None:
    name = f"node{os.environ['HOSTNAME'].rpartition('-')[2]}"
    is_rebuilding = (DATA / f"{name}.rebuild.json").exists()  # A rebuild removes and adds the node itself.
    if not (DATA / name).exists() or is_rebuilding or (rows := members(sys.argv[1])) is None:
        return
    # A learner has no incarnation until the leader has accepted its log, so nothing depends on that log.
    if all(row["role"] == "learner" and not row["incarnation"] for row in rows if row["name"] == name):
        aside = (DATA / name).rename(DATA / f"{name}.removed-{time.time():.0f}")
        print(f"Moved the data from before {name} was removed to {aside}. You can delete it.")


if __name__ == "__main__":
    main()
