"""Creates the files named in the [security] section of a configuration: certificates, and the nodes' peer keys."""

from __future__ import annotations

import base64
import os
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

from vaultdb.cluster.provisioning.authority import CertificateAuthority, write_public, write_secret
from vaultdb.config import Config
from vaultdb.consensus.peers.keys import encode_key, read_keys
from vaultdb.errors import ConfigInvalid
from vaultdb.net.tls import CALLER, MONITOR

REPLACE_AUTHORITY = "create a new one with `vaultdb config keys --new-authority`, and then renew all certificates"
_KEYS_MAX = 8
"""How many public keys are kept for each node in the peers file.

Old keys are kept because it is unknown here which one the node was last started with. A key that the cluster has
retired stays invalid even if it is in the file, because the replicated member list remembers the latest retired keys of
all nodes (up to `RETIRED_MAX`).
"""


def generate(
    config: Config,
    names: Sequence[str] = (),
    host: str | None = None,
    *,
    alt_names: Sequence[str] = (),
    certificates_only: bool = False,
) -> None:
    """Generate new certificates and keys for `names`, by default for every node, the monitor and the clients.

    A CA is created if there is none. `host` is the host of a node that is not in the configuration. The certificates
    are also valid for `alt_names`. With `certificates_only`, the peer keys stay as they are. Raises ConfigInvalid.
    """
    security = config.security
    for name in ("cert_file", "key_file", "ca_file", "peers_file"):
        if not getattr(security, name):
            advice = "`vaultdb config init --secure` creates a complete configuration"
            raise ConfigInvalid("cannot create certificates and keys", [f"security.{name} is not set; {advice}"])
    nodes = {node.name: node.host for node in config.nodes}
    if host is not None:
        nodes |= dict.fromkeys(names, host)
    hosts = nodes | {MONITOR: config.monitor.host, CALLER: "localhost"}
    if unknown := [name for name in names if name not in hosts]:
        faults = [f"the configuration has no node {name!r}; specify its host with --host" for name in unknown]
        raise ConfigInvalid("security", faults)
    ca_file = Path(security.ca_file)
    authority = (
        CertificateAuthority.read(ca_file)
        if ca_file.exists()
        else CertificateAuthority.create(ca_file, config.cluster.name)
    )
    if authority.days_left <= 0:
        raise ConfigInvalid(str(ca_file), [f"the CA certificate has expired; {REPLACE_AUTHORITY}"])
    chosen = names or [*hosts]
    for name in chosen:
        cert_file, key_file = map(Path, security.cert_of(name))
        authority.issue(cert_file, key_file, name, [hosts[name], *alt_names])
    if not certificates_only:
        _generate_peer_keys(config, [name for name in chosen if name in nodes])


def prepare_joining_node(config: Config, name: str, members: Iterable[Mapping[str, Any]]) -> str:
    """Prepare the peer keys of the node `name`, which is about to join, and return its public key.

    The node's secret key is generated if it has none, and missing public keys are added to its peers file. `members` is
    the member list from /cluster/members. Raises ConfigInvalid.
    """
    path, secret_path = Path(config.security.peers_file), Path(config.security.peer_key_of(name))
    if not secret_path.exists():
        write_secret(secret_path, _base64_line(X25519PrivateKey.generate().private_bytes_raw()))
    key = public_key_of(config, name)
    lines = path.read_text(encoding="utf-8").splitlines() if path.exists() else [_HEADER]
    member_lines = [f"{row['name']} {known}" for row in members for known in row.get("public_keys", ())]
    if len(lines) == 1 and not member_lines:
        advice = "copy the file from another node, or run `vaultdb cluster upgrade` on that node to share the keys"
        raise ConfigInvalid(
            str(path), [f"the peers file does not contain the public keys of the other nodes; {advice}"]
        )
    wanted = [*member_lines, f"{name} {key}"]
    if missing := [line for line in dict.fromkeys(wanted) if line not in lines]:
        write_public(path, "\n".join([*lines, *missing, ""]).encode())
    return key


def public_key_of(config: Config, name: str) -> str:
    """Return the public key that belongs to the node's secret key file, in base64. Raises ConfigInvalid."""
    path = Path(config.security.peer_key_of(name))
    try:
        secret = X25519PrivateKey.from_private_bytes(base64.b64decode(path.read_bytes()))
    except OSError as error:
        raise ConfigInvalid(str(path), [f"the peer key file cannot be read: {error.strerror}"]) from error
    except ValueError as error:
        raise ConfigInvalid(str(path), ["the peer key file must contain a 32-byte key in base64"]) from error
    return _base64_line(secret.public_key().public_bytes_raw()).decode().strip()


def find_public_key(config: Config, name: str) -> str:
    """Return the node's public key in base64. It is derived from the secret key if this machine has that, and is
    otherwise the node's newest key in the peers file.

    Raises ConfigInvalid.
    """
    if os.access(config.security.peer_key_of(name), os.R_OK):
        return public_key_of(config, name)
    path = Path(config.security.peers_file)
    if listed := read_keys(path).get(name):
        return encode_key(listed[-1])
    raise ConfigInvalid(
        str(path),
        [f"the file contains no public key for {name}; run this command on {name}'s machine, which has the key"],
    )


def add_authority(config: Config) -> Path:
    """Create another CA, which signs all certificates from now on, and return the CA file. Earlier CAs stay trusted."""
    if not config.security.ca_file:
        raise ConfigInvalid("cannot add a certificate authority", ["security.ca_file is not set"])
    path = Path(config.security.ca_file)
    CertificateAuthority.create(path, config.cluster.name)
    return path


def _generate_peer_keys(config: Config, names: Sequence[str]) -> None:
    """Generate a new peer key for each node, and append the public key to the peers file. Earlier keys stay valid."""
    path = Path(config.security.peers_file)
    lines = path.read_text(encoding="utf-8").splitlines() if path.exists() else [_HEADER]
    for name in names:
        key = X25519PrivateKey.generate()
        write_secret(Path(config.security.peer_key_of(name)), _base64_line(key.private_bytes_raw()))
        lines.append(f"{name} {_base64_line(key.public_key().public_bytes_raw()).decode().strip()}")
        known = [line for line in lines if line.split()[:1] == [name]]
        for old in known[:-_KEYS_MAX]:
            lines.remove(old)
    write_public(path, "\n".join([*lines, ""]).encode())


_HEADER = "# The public keys that the nodes use to authenticate each other. This file is the same on every node."


def _base64_line(key: bytes) -> bytes:
    return base64.b64encode(key) + b"\n"
