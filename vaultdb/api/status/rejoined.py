"""Checks whether a node that has just started can replace any other voter, so that the next one may be stopped.

A node is ready as soon as it reaches the leader. If it has a new address, though, another voter may still resolve its
name to the old one, and the two could not elect a leader together.
"""

from __future__ import annotations

from vaultdb.api.model.node import Node
from vaultdb.errors import Unavailable


async def check_rejoined(node: Node) -> None:
    """Raise Unavailable while the node is being rebuilt, or lacks a connection to or from a voter that has caught up.

    Other voters are of no use to the quorum, so the node does not wait for them.
    """
    members = (await node.members(is_stale=False)).get("members", ())
    if len(members) <= 1:
        return
    if any(process["name"] == "rebuild" for process in (await node.status())["processes"]):
        raise Unavailable("this node is still being rebuilt")
    # A member's versions are listed only if this node is connected to it, and has received a message from it.
    linked = {row["id"] for row in (await node.versions())["members"] if row["newest"]}
    missing = [
        str(row["name"] or row["id"])
        for row in members
        if row["role"] != "learner" and row["connected"] and row["caught_up"] and row["id"] not in linked
    ]
    if missing:
        raise Unavailable(f"this node is not yet connected in both directions with {', '.join(missing)}")
