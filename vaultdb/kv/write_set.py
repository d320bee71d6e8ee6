"""Lists the keys and ranges that the commands of a proposal may change, without executing them.

A node with a read lease uses this to find out which reads must wait for an entry (wire/lease.py). Two kinds of change
are left out, because the affected reads wait for every entry anyway: the removal of keys that have a TTL or a lease,
and the creation of keys whose names the state machine chooses.
"""

from __future__ import annotations

from typing import Any

from vaultdb.kv import effects
from vaultdb.kv.commands import KIND_FIELD, PUT


def write_set(requests: Any) -> tuple[list[bytes], list[bytes]] | None:
    """Return what a decoded PROPOSAL (wire/ipc.py) may change: its keys, and the start and end of each range in turn.

    Return None if a command is unknown or malformed, and so may change any key.
    """
    keys: list[bytes] = []
    bounds: list[bytes] = []
    try:
        for request in requests:
            if type(request) in (str, bool):  # an author, or the boundary of a group
                continue
            command = request[1]
            if command[KIND_FIELD] == PUT:  # A shortcut, because this runs in the consensus process for every write.
                keys += command[1][::2]
                continue
            for action, names in effects.possible(command):
                if action.changes and action.target == effects.KEYS:
                    keys += names
                elif action.changes and action.target == effects.RANGE:
                    start, end = names
                    bounds += start, end
    except (LookupError, TypeError, ValueError):
        return None
    return (keys, bounds) if {*map(type, keys + bounds)} <= {bytes} else None
