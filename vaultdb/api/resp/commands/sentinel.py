"""The SENTINEL subcommands with which clients find a node. api/resp/sentinel.py explains which node is named.

Replies never contain the `listen` address. Host names are returned unresolved, so that they match the certificates. A
member that this node cannot reach is flagged as `s_down` and `disconnected`. GET-MASTER-ADDR-BY-NAME returns null for
an unknown name.
"""

from __future__ import annotations

import hashlib

from vaultdb.api.model.node import Node
from vaultdb.api.resp.arguments import Arguments
from vaultdb.api.resp.command import NodeCommand, Subcommands
from vaultdb.api.resp.replies import NULL_ARRAY, CommandError, Reply
from vaultdb.api.resp.sentinel import Member, Sentinel
from vaultdb.api.resp.session import RedisSession
from vaultdb.errors import Unavailable


async def _confirmed_sentinel(session: RedisSession, arguments: Arguments) -> Sentinel:
    """Return the node's `Sentinel`, after checking that the master name in the first argument is the cluster's name and
    that this node is ready. Raises CommandError for another name, and Unavailable if the node is not ready.
    """
    sentinel = session.server.sentinel
    if arguments[0] != sentinel.cluster.encode():
        raise CommandError(f"ERR No such master with that name; this cluster is named '{sentinel.cluster}'")
    await sentinel.confirm()
    return sentinel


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
    sentinel = await _confirmed_sentinel(session, arguments)
    return [str(part).encode() for part in sentinel.me.address(session.local_host)]


def _describe_master(session: RedisSession, flags: str) -> Reply:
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
    return _describe(session, sentinel.me, flags, fields)


async def _master(_: Node, session: RedisSession, arguments: Arguments) -> Reply:
    """Execute SENTINEL MASTER. If this node is not ready, the reply must be an error instead of a master flagged
    `s_down`, because that flag would make the node-redis client ask the same sentinel again.
    """
    await _confirmed_sentinel(session, arguments)
    return _describe_master(session, "master")


async def _masters(_: Node, session: RedisSession, __: Arguments) -> Reply:
    """Execute SENTINEL MASTERS. If this node is not ready, the reply must be a master flagged `s_down` instead of an
    error, because older versions of redis-py try the next sentinel only when they see that flag.
    """
    try:
        await session.server.sentinel.confirm()
    except Unavailable:
        return [_describe_master(session, "s_down,master")]
    return [_describe_master(session, "master")]


async def _replicas(_: Node, session: RedisSession, arguments: Arguments) -> Reply:
    sentinel = await _confirmed_sentinel(session, arguments)
    host, port = sentinel.me.address(session.local_host)
    fields = {"master-host": host, "master-port": port}
    return [
        _describe(
            session,
            member,
            _flags("slave", is_connected=is_connected),
            {"master-link-status": "ok" if is_connected else "err", **fields},
        )
        for member, is_connected in sentinel.others.items()
    ]


async def _sentinels(_: Node, session: RedisSession, arguments: Arguments) -> Reply:
    sentinel = await _confirmed_sentinel(session, arguments)
    return [
        _describe(session, member, _flags("sentinel", is_connected=is_connected), {})
        for member, is_connected in sentinel.others.items()
    ]


_SENTINEL = Subcommands(
    "sentinel",
    {
        "GET-MASTER-ADDR-BY-NAME master-name": _master_address,
        "MASTER master-name": _master,
        "MASTERS": _masters,
        "REPLICAS master-name": _replicas,
        "SLAVES master-name": _replicas,
        "SENTINELS master-name": _sentinels,
    },
)

COMMANDS = (NodeCommand("sentinel", "Find a node that works", _SENTINEL, group="sentinel", subcommands=_SENTINEL),)
