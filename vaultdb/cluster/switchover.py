"""Moves the votes to a chosen set of members, in one membership change."""

from __future__ import annotations

import contextlib
from collections.abc import Collection
from typing import NamedTuple

from vaultdb.cluster.joining import Document, JoinTarget
from vaultdb.errors import ChangeRefused, Unavailable, Unknown
from vaultdb.runtime import clock

CATCH_UP_MS = 5_000
"""How long to wait for a chosen node. Under load, or after an election, even a healthy one lags at times."""
RESULT_MS = 60_000
_POLL_MS = 200


class Target(NamedTuple):
    """The members that are to vote, and the learners that are to be spares."""

    voters: set[int]
    spares: set[int]


def target_of(document: Document, named: Collection[int], sites: Collection[str]) -> Target:
    """Choose the `named` members and those at `sites` as the voters. Raises ChangeRefused for an unknown site.

    The spares at those sites get a vote only as far as that takes to make an odd number of at least three voters.
    """
    rows = {row["id"]: row for site in sites for row in _rows_at(document, site) if row["id"] not in named}
    spares = [node for node, row in rows.items() if row.get("spare") or was_spare(row)]
    spares.sort(key=lambda node: bool(_obstacles(document, [node])))
    voters = {*named, *rows} - {*spares}
    missing = max(3 - len(voters), 1 - len(voters) % 2)
    return Target(voters | {*spares[:missing]}, {*spares[missing:]})


def was_spare(row: Document) -> bool:
    """Return whether a member is a learner that its configuration makes a spare, and a change has unmarked since."""
    return bool(row["role"] == "learner" and row.get("spare_override") is False)


def _rows_at(document: Document, site: str) -> list[Document]:
    if found := [row for row in document["members"] if row.get("site") == site]:
        return found
    sites = ", ".join(sorted({row["site"] for row in document["members"] if row.get("site")}))
    advice = "set `site` in the [[node]] tables, restart the nodes, and run `vaultdb cluster upgrade`"
    raise ChangeRefused(f"no member is at the site {site!r}; {f'the sites are {sites}' if sites else advice}")


def changes_for(document: Document, target: Target) -> list[Document]:
    """Return the changes after which exactly the voters of `target` vote, and exactly its spares are spares."""
    voters, spares = target
    changes: list[Document] = []
    for row in document["members"]:
        if (row["id"] in voters) == (row["role"] == "learner"):
            changes.append({"change": "promote" if row["id"] in voters else "demote", "id": row["id"]})
        elif bool(row.get("spare")) != (row["id"] in spares):
            changes.append({"change": "spare", "id": row["id"], "spare": row["id"] in spares})
    return changes


def check(cluster: JoinTarget, voters: Collection[int]) -> Document:
    """Return the members once all `voters` have caught up and reach each other. Raises ChangeRefused after a while."""
    deadline_ns = clock.deadline_after_ms(CATCH_UP_MS)
    while obstacles := _obstacles(document := cluster.members(), voters):
        if clock.ms_until(deadline_ns) <= 0:
            raise ChangeRefused(f"cannot switch over: {'; '.join(obstacles)}. Nothing was changed")
        clock.sleep_ms(_POLL_MS)
    return document


def execute(cluster: JoinTarget, target: Target, changes: list[Document]) -> Document:
    """Make the planned `changes`, and return the members once one of the new voters leads. Raises VaultError."""
    if changes_for(check(cluster, target.voters), target) != changes:
        raise ChangeRefused("the membership has changed since the plan was made; run the command again")
    with contextlib.suppress(Unknown):  # The member list shows the outcome.
        cluster.change(*changes)
    deadline_ns = clock.deadline_after_ms(RESULT_MS)
    while clock.ms_until(deadline_ns) > 0:
        with contextlib.suppress(Unavailable, Unknown):
            document = cluster.members()
            if _is_settled(document) and document["leader"] in target.voters and not changes_for(document, target):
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
    for one, other in document.get("broken_links", ()):
        if one in voters and other in voters:
            found.append(f"there is no working link between {rows[one]['name']} and {rows[other]['name']}")
    return found
