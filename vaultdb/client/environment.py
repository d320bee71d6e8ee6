"""Finds out what the program did not specify: the addresses of the nodes, and who the program is."""

from __future__ import annotations

import os
import socket
from collections.abc import Sequence
from typing import TYPE_CHECKING

from vaultdb.client._core.nodes import LOCAL_NODES, addresses_of, scheme_of
from vaultdb.errors import ConfigInvalid

if TYPE_CHECKING:
    from vaultdb.net.tls import Trust

CertFiles = str | tuple[str, str]
"""One file with a certificate and its key, or a file for each."""

NODES_VARIABLE = "VAULTDB_NODES"
CACERT_VARIABLE = "VAULTDB_CACERT"
CERT_VARIABLE = "VAULTDB_CERT"
"""The configuration of the server ignores these variables (vaultdb/config)."""


def nodes_or_default(
    nodes: str | Sequence[str] | None, cacert: str | None = None, cert: CertFiles | None = None
) -> tuple[list[tuple[str, int]], Trust | None]:
    """The addresses in `nodes`, or else those in the environment, or else those that `vaultdb start` uses; and the
    Trust for TLS, if an address begins with https:// or authorities are named. Raises ConfigInvalid.
    """
    chosen = nodes if nodes is not None else nodes_of_environment() or LOCAL_NODES
    if not isinstance(chosen, str) and not (
        isinstance(chosen, Sequence) and all(isinstance(one, str) for one in chosen)
    ):
        raise ConfigInvalid(
            "the nodes of a client", [f'they are "host:port,host,…" or a list of these, not {chosen!r}']
        )
    scheme = scheme_of(chosen)
    if scheme == "http" and cacert:
        raise ConfigInvalid("the nodes of a client", [f"http:// speaks no TLS, for which {cacert} is named"])
    ca_file = cacert or os.environ.get(CACERT_VARIABLE) or None
    if scheme == "http" or (scheme == "" and ca_file is None):
        return addresses_of(chosen), None
    from vaultdb.net.tls import Trust  # takes as long to load as everything else here

    cert = cert or os.environ.get(CERT_VARIABLE) or ""
    return addresses_of(chosen), Trust(ca_file, *((cert,) if isinstance(cert, str) else cert))


def nodes_of_environment() -> str:
    return os.environ.get(NODES_VARIABLE, "").strip()


def whoami() -> str:
    """A description of this program, for people who wonder who holds a lock."""
    return f"{socket.gethostname()}/{os.getpid()}"
