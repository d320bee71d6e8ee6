"""The transports by name."""

from __future__ import annotations

from bench.chaos.transports.base import OpTransport
from bench.chaos.transports.client import AsyncClientTransport, ThreadedClientTransport
from bench.chaos.transports.http import HttpOpTransport
from bench.chaos.transports.native import NativeOpTransport

TRANSPORTS: dict[str, type[OpTransport]] = {
    "http": HttpOpTransport,
    "native": NativeOpTransport,
    "client": AsyncClientTransport,
    "threads": ThreadedClientTransport,
}
VAULTDB_TRANSPORTS = ("http", "native", "client", "threads")
"""The names of the transports that VaultDB supports."""
