"""Asks another member whether it is ready. This needs no token."""

from __future__ import annotations

from vaultdb.config import NodeAddress
from vaultdb.health.no_answer import NoAnswer
from vaultdb.health.status_client import StatusClient
from vaultdb.net.tls import Trust


async def probe(member: NodeAddress, timeout_ms: int, trust: Trust | None) -> bool | None:
    """Return whether the member serves linearizable reads, or None if it cannot be reached from this node."""
    client = StatusClient(member, timeout_ms, trust)
    try:
        response = await client.request("GET", "/health/ready")
        return None if response.is_from_extension else response.status == 200
    except NoAnswer as error:
        return False if error.refused else None
    finally:
        client.close()
