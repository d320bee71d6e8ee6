"""Lists the keys that the commands of a proposal may change, without executing them.

A node with a read lease uses this to find out which reads must wait for an entry (wire/lease.py). Two kinds of change
are left out, because the affected reads wait for every entry anyway: the removal of keys that have a TTL or a lease,
and the creation of keys whose names the state machine chooses.
"""

from __future__ import annotations

from typing import Any

from vaultdb.kv import commands

_NO_KEYS = frozenset(
    {
        commands.APPEND,
        commands.LEASE_GRANT,
        commands.LEASE_KEEP,
        commands.LEASE_REVOKE,
        commands.SESSION_OPEN,
        commands.SESSION_KEEP,
        commands.SESSION_CLOSE,
    }
)
"""The kinds of command for which `write_set` lists no keys. These commands only create new keys, only remove keys that
have a lease, or change no key at all.
"""
_NO_KEY_OPS = frozenset({commands.GET, commands.GET_REVISION, commands.APPEND, commands.LAST})
_WRITE_OPS = frozenset({commands.PUT, commands.DELETE, commands.INCREMENT, commands.EXPIRE})


def write_set(requests: Any) -> list[bytes] | None:
    """Return the keys that a decoded PROPOSAL (wire/ipc.py) may change, or None if it may change any key.

    None is also the result for a command that is unknown or malformed.
    """
    keys: list[bytes] = []
    try:
        for request in requests:
            if type(request) is not str and not _add_keys(request[1], keys):
                return None
    except (LookupError, TypeError, ValueError):
        return None
    return keys if {*map(type, keys)} <= {bytes} else None


def _add_keys(command: Any, keys: list[bytes]) -> bool:
    """Add the keys that `command` may change to `keys`. Return False if they cannot be listed."""
    kind = command[commands.KIND_FIELD]
    if kind == commands.PUT:
        keys += command[1][::2]
    elif kind == commands.DELETE:
        keys += command[1]
    elif kind == commands.INCREMENT:
        keys.append(command[1])
    elif kind == commands.TXN:
        _, _, then, otherwise = command
        for op in (*then, *otherwise):
            if op[commands.KIND_FIELD] in _WRITE_OPS:
                keys.append(op[commands.OP_KEY_FIELD])
            elif op[commands.KIND_FIELD] not in _NO_KEY_OPS:
                return False
    else:
        return kind in _NO_KEYS
    return True
