"""Moves the votes to a chosen set of members, in one membership change."""

from __future__ import annotations

import contextlib
from collections.abc import Collection

from vaultdb.cluster.joining import Document, JoinTarget
from vaultdb.errors import ChangeRefused, Unavailable, Unknown
from vaultdb.runtime import clock

CATCH_UP_MS = 5_000
"""How long to wait for a chosen node. Under load, or after an election, even a healthy one lags at times."""
RESULT_MS = 60_000
_POLL_MS = 200


def nodes_at(document: Document, site: str) -> list[int]:
    """Return the ids of the members at `site`. Raises ChangeRefused if there are none."""
    if found := [row["id"] for row in document["members"] if row.get("site") == site]:
        return found
    sites = ", ".join(sorted({row["site"] for row in document["members"] if row.get("site")}))
    advice = "set `site` in the [[node]] tables, restart the nodes, and run `vaultdb cluster upgrade`"
    raise ChangeRefused(f"no member is at the site {site!r}; {f'the sites are {sites}' if sites else advice}")


def changes_for(document: Document, voters: Collection[int]) -> list[Document]:
    """Return the changes after which exactly `voters` vote, and no other member is a spare."""
    changes: list[Document] = []
    for row in document["members"]:
        if (row["id"] in voters) == (row["role"] == "learner"):
            changes.append({"change": "promote" if row["id"] in voters else "demote", "id": row["id"]})
        elif row.get("spare"):
            changes.append({"change": "spare", "id": row["id"], "spare": False})
    return changes


def check(cluster: JoinTarget, voters: Collection[int]) -> Document:
    """Return the members once all of `voters` have caught up. Raises ChangeRefused if that takes too long."""
    deadline_ns = clock.deadline_after_ms(CATCH_UP_MS)
    while obstacles := _obstacles(document := cluster.members(), voters):
        if clock.ms_until(deadline_ns) <= 0:
            raise ChangeRefused(f"cannot switch over: {'; '.join(obstacles)}. Nothing was changed")
        clock.sleep_ms(_POLL_MS)
    return document


def execute(cluster: JoinTarget, voters: Collection[int], changes: list[Document]) -> Document:
    """Make the planned `changes`, and return the members once one of `voters` leads. Raises VaultError."""
    if changes_for(check(cluster, voters), voters) != changes:
        raise ChangeRefused("the membership has changed since the plan was made; run the command again")
    with contextlib.suppress(Unknown):  # The member list shows the outcome.
        cluster.change(*changes)
    deadline_ns = clock.deadline_after_ms(RESULT_MS)
    while clock.ms_until(deadline_ns) > 0:
        with contextlib.suppress(Unavailable, Unknown):
            document = cluster.members()
            if _is_settled(document) and document["leader"] in voters and not changes_for(document, voters):
                return document
        clock.sleep_ms(_POLL_MS)
    raise Unknown(
        f"the switchover has not finished in {RESULT_MS // 1000} s; keep all nodes running, and check `vaultdb members`"
    )


def _is_settled(document: Document) -> bool:
    return bool(document["committed"]) and not document["joint"]


def _obstacles(document: Document, voters: Collection[int]) -> list[str]:
    found = [] if _is_settled(document) else ["another membership change is in progress"]
    rows = {row["id"]: row for row in document["members"]}
    for node in voters:
        if (row := rows.get(node)) is None:
            found.append(f"node {node} was removed")
        elif not row["connected"]:
            found.append(f"{row['name']} is unreachable")
        elif row.get("disk_full"):
            found.append(f"the disk of {row['name']} is full")
        elif not row["caught_up"]:
            found.append(f"{row['name']} has not caught up")
    return found
