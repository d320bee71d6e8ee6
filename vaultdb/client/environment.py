"""Defaults that come from the environment: node addresses, TLS files, and the names of the client and of its locks."""

from __future__ import annotations

import os
import re
import socket
import sys
from collections.abc import Sequence
from typing import TYPE_CHECKING

from vaultdb.client._core.sending.nodes import LOCAL_NODES, addresses_of, scheme_of
from vaultdb.errors import ConfigInvalid

if TYPE_CHECKING:
    from vaultdb.net.tls import Trust

FilePath = str | os.PathLike[str]
"""The name of a file."""
CertFiles = FilePath | tuple[FilePath, FilePath]
"""A client certificate: one file that also contains the key, or a pair of files."""

NODES_VARIABLE = "VAULTDB_NODES"
CACERT_VARIABLE = "VAULTDB_CACERT"
CERT_VARIABLE = "VAULTDB_CERT"
"""The environment variables for a client's nodes and TLS files. The server's configuration loader (vaultdb/config)
ignores them.
"""
NAME_VARIABLE = "VAULTDB_CLIENT_NAME"


def nodes_or_default(
    nodes: str | Sequence[str] | None, cacert: FilePath | None = None, cert: CertFiles | None = None
) -> tuple[list[tuple[str, int]], Trust | None]:
    """Return the node addresses and the TLS settings. Raises ConfigInvalid.

    The addresses come from `nodes`, or else from the environment, or else are those that `vaultdb start` uses. The
    Trust is None unless an address begins with https:// or a CA file is given.
    """
    chosen = nodes if nodes is not None else nodes_of_environment() or LOCAL_NODES
    if not isinstance(chosen, str) and not (
        isinstance(chosen, Sequence) and all(isinstance(one, str) for one in chosen)
    ):
        raise ConfigInvalid(
            "invalid node address", [f'expected a "host:port" string or a list of such strings, not {chosen!r}']
        )
    scheme = scheme_of(chosen)
    if scheme == "http" and cacert:
        raise ConfigInvalid("invalid node address", [f"http:// cannot be used with a CA file ({cacert}); use https://"])
    ca_file = cacert or os.environ.get(CACERT_VARIABLE) or None
    if scheme == "http" or (scheme == "" and ca_file is None):
        return addresses_of(chosen), None
    from vaultdb.net.tls import Trust  # imported late: ssl takes as long to load as the rest of the client

    cert = cert or os.environ.get(CERT_VARIABLE) or ""
    files = (cert,) if isinstance(cert, str | os.PathLike) else cert
    return addresses_of(chosen), Trust(ca_file and os.fspath(ca_file), *(os.fspath(one or "") for one in files))


def nodes_of_environment() -> str:
    return os.environ.get(NODES_VARIABLE, "").strip()


def client_name() -> str:
    """Return the name under which nodes list this program's load. It is one word of visible ASCII characters."""
    directory, program = os.path.split(sys.argv[0] if sys.argv else "")
    if program == "__main__.py":
        program = os.path.basename(directory)
    name = os.environ.get(NAME_VARIABLE, "").strip() or ("" if program.startswith("-") else program) or "python"
    return re.sub("[^!-~]", "_", name)[:64]


def whoami() -> str:
    """Return "hostname/pid", the default owner name of a lock."""
    return f"{socket.gethostname()}/{os.getpid()}"
