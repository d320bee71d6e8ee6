"""Finds the Redis servers that an import must scan, and checks that scanning them finds every key.

A server answers SCAN without an error even if it lacks keys, as a replica does that is cut off. In a Redis Cluster,
each primary lists only its own keys, so a key that moves to one that has been scanned is missed. An import therefore
inspects the source before and after it copies, and succeeds only if nothing has changed.
"""

from __future__ import annotations

import hashlib
from typing import Any, NamedTuple

import hiredis

from vaultdb.errors import Unavailable
from vaultdb.files.redis_client import RedisAddress, RedisClient
from vaultdb.files.redis_collections import as_dict
from vaultdb.net.tls import Trust
from vaultdb.runtime.clock import deadline_after_ms, ms_until, sleep_ms

_SLOTS = 16_384
_HEARTBEAT_TIMEOUT_MS = 30_000
"""How long a replica may hear nothing. By default, an idle primary pings its replicas every 10 s."""
_POLL_MS = 100
_REPLICA_ROLES = ("slave", "replica")


class Source(NamedTuple):
    addresses: list[RedisAddress]
    """The servers to scan, sorted."""
    state: str
    """A digest that changes if one of them restarts or changes its role, or if a hash slot moves."""
    is_replica: bool
    may_be_migrating: bool = False
    """Whether it is a cluster that does not let the user see its state."""


def inspect(address: RedisAddress, trust: Trust | None) -> Source:
    """Describe a server, or the cluster that it belongs to. Raises Unavailable if a scan could miss keys."""
    with RedisClient(address, trust=trust) as client:
        if (slots := _slots(client)) is None:
            info = _checked_info(client)
            return Source([address], _digest(_identity(info)), info.get("role") in _REPLICA_ROLES)
    covered = sum(last - first + 1 for first, last, *_ in slots)
    if covered < _SLOTS:
        raise Unavailable(
            f"the Redis Cluster serves only {covered:,} of its {_SLOTS:,} hash slots; repair it before importing"
        )
    addresses, identities = sorted({_address(address, primary) for _, _, primary, *_ in slots}), []
    may_be_migrating = False
    for one in addresses:
        with RedisClient(one, trust=trust) as client:
            may_be_migrating |= not _check_primary(client, _owners(slots))
            identities.append(_identity(_checked_info(client)))
    return Source(addresses, _digest((identities, _owners(slots))), False, may_be_migrating)


def wait_for_primary(address: RedisAddress, trust: Trust | None) -> None:
    """Wait until a replica receives something from its primary. Its link counts as up for a minute after the primary
    has fallen silent, and for good if it follows another replica that is cut off. Raises Unavailable.
    """
    deadline_ns = deadline_after_ms(_HEARTBEAT_TIMEOUT_MS)
    with RedisClient(address, trust=trust) as client:
        offset = _checked_info(client).get("master_repl_offset")
        while offset is not None and _checked_info(client).get("master_repl_offset") == offset:
            if ms_until(deadline_ns) <= 0:
                raise _outdated(client, f"has received nothing from its primary for {_HEARTBEAT_TIMEOUT_MS // 1000} s")
            sleep_ms(_POLL_MS)


def _checked_info(client: RedisClient) -> dict[str, str]:
    """Return the fields of INFO, or only the role if that command is forbidden."""
    (reply,) = client.pipeline([["INFO"]])
    info = _fields(reply) if isinstance(reply, bytes) else {"role": _hello(client).get(b"role", b"").decode()}
    if info.get("role") in _REPLICA_ROLES and info.get("master_link_status") != "up":
        if not isinstance(reply, bytes):
            raise _outdated(client, f"does not say whether it is connected to its primary ({reply})")
        raise _outdated(client, "is not connected to its primary, or has not finished synchronising")
    return info


def _outdated(client: RedisClient, problem: str) -> Unavailable:
    return Unavailable(
        f"the replica {client.address} {problem}, so its keys may be old or missing; import from the primary or, if"
        " that is lost, promote the replica with REPLICAOF NO ONE"
    )


def _slots(client: RedisClient) -> list[list[Any]] | None:
    """Return the reply to CLUSTER SLOTS, or None for a standalone server."""
    (slots,) = client.pipeline([["CLUSTER", "SLOTS"]])
    if not isinstance(slots, hiredis.ReplyError):
        return list(slots)
    (info,) = client.pipeline([["INFO"]])
    is_enabled = isinstance(info, bytes) and _fields(info).get("cluster_enabled") == "1"
    if is_enabled or _hello(client).get(b"mode") == b"cluster":
        raise Unavailable(
            f"{client.address} belongs to a Redis Cluster, but the request to list its nodes failed: {slots}"
        )
    return None


def _check_primary(client: RedisClient, owners: list[tuple[Any, ...]]) -> bool:
    """Only a primary itself knows that it is cut off, or that some keys of a slot have left it. Return False if the
    user may not ask for that.
    """
    info, nodes = client.pipeline([["CLUSTER", "INFO"], ["CLUSTER", "NODES"]])
    if _owners(_slots(client) or []) != owners:
        problem = "disagrees with another node about the owners of the hash slots"
    elif isinstance(info, bytes) and _fields(info).get("cluster_state") != "ok":
        problem = "reports that the cluster is down"
    elif isinstance(nodes, bytes) and any(sign in nodes for sign in (b"->-", b"-<-")):
        problem = "is migrating a hash slot"
    else:
        return isinstance(info, bytes) and isinstance(nodes, bytes)
    raise Unavailable(
        f"the Redis Cluster node {client.address} {problem}, so keys could be missed; import again once"
        " `redis-cli --cluster check` finds no problem"
    )


def _owners(slots: list[list[Any]]) -> list[tuple[Any, ...]]:
    """Return each slot range with the port and id of its primary. Nodes may know each other under different hosts."""
    return sorted((first, last, *primary[1:3]) for first, last, primary, *_ in slots)


def _address(queried: RedisAddress, primary: list[Any]) -> RedisAddress:
    """If a node reports no host, that of the queried node is used."""
    host = (primary[0] or b"").decode()
    return queried._replace(host=queried.host if host in ("", "?") else host, port=primary[1])


def _hello(client: RedisClient) -> dict[bytes, Any]:
    (greeting,) = client.pipeline([["HELLO", 2]])  # It is always permitted, but unknown before Redis 6.
    return as_dict(greeting) if isinstance(greeting, list) else {}


def _fields(text: bytes) -> dict[str, str]:
    return dict(line.split(":", 1) for line in text.decode(errors="replace").splitlines() if ":" in line)


def _identity(info: dict[str, str]) -> list[str | None]:
    return [info.get(name) for name in ("run_id", "role", "master_host", "master_port")]


def _digest(state: object) -> str:
    return hashlib.sha256(repr(state).encode()).hexdigest()[:8]
