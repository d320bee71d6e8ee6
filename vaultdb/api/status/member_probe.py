"""Asks another member whether it is ready. This needs no token."""

from __future__ import annotations

from vaultdb.config import NodeAddress
from vaultdb.errors import Unavailable
from vaultdb.health.no_answer import NoAnswer
from vaultdb.health.status_client import RoundTripTimer, StatusClient
from vaultdb.net.tls import Trust

_ROUND_TRIPS = 4
"""A probe needs round trips to connect, for TLS and for the request, and the member may need one to its leader."""


async def probe(member: NodeAddress, timeout_ms: int, trust: Trust | None) -> bool | None:
    """Return whether the member serves linearizable reads, or None if it cannot be reached from this node.

    The timeout is extended by the distance of the member, so a distant member has time and a hung one costs no more.
    """
    try:
        round_trip_ms = await RoundTripTimer(member.host, member.http_port, timeout_s=timeout_ms / 1000).measure_ms()
    except Unavailable as error:
        return False if isinstance(error.__cause__, ConnectionError) else None
    client = StatusClient(member, timeout_ms + _ROUND_TRIPS * round_trip_ms, trust)
    try:
        response = await client.request("GET", "/health/ready")
        return None if response.is_from_extension else response.status == 200
    except NoAnswer as error:
        return False if error.refused else None
    finally:
        client.close()
