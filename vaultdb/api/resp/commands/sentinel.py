"""The SENTINEL subcommands with which clients find a node. api/resp/sentinel.py explains which node is named.

Replies never contain the `listen` address. Host names are returned unresolved, so that they match the certificates. A
member that this node cannot reach is flagged as `s_down` and `disconnected`. GET-MASTER-ADDR-BY-NAME returns null for
an unknown name.
"""

from __future__ import annotations

import hashlib
from typing import TYPE_CHECKING

from vaultdb.api.model.node import Node
from vaultdb.api.resp.arguments import Arguments
from vaultdb.api.resp.command import NodeCommand, Subcommands
from vaultdb.api.resp.replies import NULL_ARRAY, CommandError, Reply, simple_string
from vaultdb.api.resp.session import RedisSession
from vaultdb.errors import Unavailable

if TYPE_CHECKING:  # The script process imports this module, and has no use for an HTTP client.
    from vaultdb.api.resp.sentinel import Member


async def _find_master(session: RedisSession, arguments: Arguments) -> Member:
    """Return the member that clients should use. Raises CommandError if the first argument is not the cluster's name,
    and Unavailable if no member is known to work.
    """
    sentinel = session.server.sentinel
    if arguments[0] != sentinel.cluster.encode():
        raise CommandError(f"ERR No such master with that name; this cluster is named '{sentinel.cluster}'")
    return await sentinel.master()


def _describe(session: RedisSession, member: Member, flags: str, fields: dict[str, object]) -> Reply:
    """Return the description of a master, replica or sentinel. As in Redis, all values are strings."""
    host, port = member.address(session.local_host)
    run_id = hashlib.sha1(f"{session.server.sentinel.cluster}/{member.name}".encode()).hexdigest()
    described = {"name": member.name, "ip": host, "port": port, "runid": run_id, "flags": flags, **fields}
    return {name.encode(): str(value).encode() for name, value in described.items()}


def _flags(role: str, *, is_connected: bool) -> str:
    return role if is_connected else f"s_down,{role},disconnected"


async def _master_address(_: Node, session: RedisSession, arguments: Arguments) -> Reply:
    if arguments[0] != session.server.sentinel.cluster.encode():
        return NULL_ARRAY
    master = await session.server.sentinel.master(may_guess=True)
    return [str(part).encode() for part in master.address(session.local_host)]


def _describe_master(session: RedisSession, master: Member, flags: str) -> Reply:
    sentinel = session.server.sentinel
    others = len(sentinel.others)
    fields = {
        "name": sentinel.cluster,
        "role-reported": "master",
        "config-epoch": 0,
        "num-slaves": others,
        "num-other-sentinels": others,
        "quorum": 1,
    }
    return _describe(session, master, flags, fields)


async def _master(_: Node, session: RedisSession, arguments: Arguments) -> Reply:
    """Execute SENTINEL MASTER. If no member is ready, the reply must be an error instead of a master flagged
    `s_down`, because that flag would make the node-redis client ask the same sentinel again.
    """
    return _describe_master(session, await _find_master(session, arguments), "master")


async def _masters(_: Node, session: RedisSession, __: Arguments) -> Reply:
    """Execute SENTINEL MASTERS. If no member is ready, the reply must be a master flagged `s_down` instead of an
    error, because older versions of redis-py try the next sentinel only when they see that flag.
    """
    sentinel = session.server.sentinel
    try:
        return [_describe_master(session, await sentinel.master(), "master")]
    except Unavailable:
        return [_describe_master(session, sentinel.me, "s_down,master")]


async def _replicas(_: Node, session: RedisSession, arguments: Arguments) -> Reply:
    master = await _find_master(session, arguments)
    host, port = master.address(session.local_host)
    fields = {"master-host": host, "master-port": port}
    return [
        _describe(
            session,
            member,
            _flags("slave", is_connected=is_connected),
            {"master-link-status": "ok" if is_connected else "err", **fields},
        )
        for member, is_connected in session.server.sentinel.others.items()
        if member != master
    ]


async def _sentinels(_: Node, session: RedisSession, arguments: Arguments) -> Reply:
    await _find_master(session, arguments)
    return [
        _describe(session, member, _flags("sentinel", is_connected=is_connected), {})
        for member, is_connected in session.server.sentinel.others.items()
    ]


async def _check_quorum(_: Node, session: RedisSession, arguments: Arguments) -> Reply:
    try:
        await _find_master(session, arguments)
    except Unavailable as error:
        raise CommandError(f"NOQUORUM {error}") from error
    usable = 1 + sum(session.server.sentinel.others.values())
    return simple_string(f"OK {usable} usable Sentinels. Quorum and failover authorization can be reached")


_SENTINEL = Subcommands(
    "sentinel",
    {
        "CKQUORUM master-name": _check_quorum,
        "GET-MASTER-ADDR-BY-NAME master-name": _master_address,
        "MASTER master-name": _master,
        "MASTERS": _masters,
        "REPLICAS master-name": _replicas,
        "SLAVES master-name": _replicas,
        "SENTINELS master-name": _sentinels,
    },
)

COMMANDS = (NodeCommand("sentinel", "Discover a healthy node", _SENTINEL, group="sentinel", subcommands=_SENTINEL),)
