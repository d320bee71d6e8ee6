"""Certificates and keys for tests."""

from __future__ import annotations

from pathlib import Path

from vaultdb.cluster.provisioning.authority import CertificateAuthority
from vaultdb.config import SecuritySettings


def made_certificates(directory: Path) -> dict[str, str]:
    """Create a CA, and certificates for node0, the monitor and a client that are valid for 127.0.0.1. Return the
    [security] settings that enable TLS with them.
    """
    CertificateAuthority.create(directory / "ca.crt", "tests")
    for name in ("node0", "monitor", "client"):
        renew(directory, name)
    return {
        "cert_file": f"{directory}/{{name}}.crt",
        "key_file": f"{directory}/{{name}}.key",
        "ca_file": f"{directory}/ca.crt",
    }


def renew(directory: Path, name: str) -> None:
    authority = CertificateAuthority.read(directory / "ca.crt")
    authority.issue(directory / f"{name}.crt", directory / f"{name}.key", name, ["127.0.0.1"])


def security_in(directory: Path) -> SecuritySettings:
    """Return security settings that refer to the files that `credentials.generate` creates in `directory`."""
    return SecuritySettings(
        cert_file=f"{directory}/{{name}}.crt",
        key_file=f"{directory}/{{name}}.key",
        ca_file=f"{directory}/ca.crt",
        peer_key_file=f"{directory}/{{name}}.peer-key",
        peers_file=f"{directory}/peers",
    )
