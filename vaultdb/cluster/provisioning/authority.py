"""The cluster's own certificate authority (CA): a certificate that all clients trust, and the key that signs all other
certificates.

Only commands write these files, never nodes, so the CA key can stay with the administrator.
"""

from __future__ import annotations

import contextlib
import datetime
import ipaddress
import os
from collections.abc import Sequence
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from vaultdb.errors import ConfigInvalid

CERTIFICATE_DAYS = 825
"""The longest certificate lifetime that all browsers accept."""
_AUTHORITY_DAYS = 3650
_CLOCK_SKEW = datetime.timedelta(hours=1)
_LOOPBACK_NAMES = ("localhost", "127.0.0.1", "::1")


class CertificateAuthority:
    """A CA certificate and its private key, which together issue certificates."""

    def __init__(self, certificate: x509.Certificate, key: ec.EllipticCurvePrivateKey) -> None:
        self._certificate = certificate
        self._key = key

    @classmethod
    def read(cls, ca_file: Path) -> CertificateAuthority:
        """Load the last CA certificate in `ca_file`, and its key from the `.key` file next to it. Raises
        ConfigInvalid.
        """
        return cls(*_read(ca_file, ca_file.with_suffix(".key")))

    @classmethod
    def create(cls, ca_file: Path, cluster: str) -> CertificateAuthority:
        """Create a CA and append its certificate to `ca_file`, so that earlier CAs stay trusted. Raises
        ConfigInvalid.
        """
        key = ec.generate_private_key(ec.SECP256R1())
        name = _name(f"VaultDB {cluster}")
        constraints = x509.BasicConstraints(ca=True, path_length=0)
        builder = _builder(name, name, key, _AUTHORITY_DAYS).add_extension(constraints, critical=True)
        certificate = builder.add_extension(_key_usage(signs_certificates=True), critical=True).sign(
            key, hashes.SHA256()
        )
        before = ca_file.read_bytes() if ca_file.exists() else b""
        write_secret(ca_file.with_suffix(".key"), _key_pem(key))
        write_public(ca_file, before + certificate.public_bytes(serialization.Encoding.PEM))
        return cls(certificate, key)

    @property
    def days_left(self) -> float:
        """The time until the CA expires, and with it all certificates that it has signed."""
        return (self._certificate.not_valid_after_utc - datetime.datetime.now(datetime.UTC)) / datetime.timedelta(1)

    def issue(
        self, cert_file: Path, key_file: Path, name: str, hosts: Sequence[str], *, days: float = CERTIFICATE_DAYS
    ) -> None:
        """Write a new certificate and key for `name`, valid for `hosts` and for loopback. Existing files are
        replaced.
        """
        key = ec.generate_private_key(ec.SECP256R1())
        alternatives = x509.SubjectAlternativeName(
            [_subject_alt_name(host) for host in dict.fromkeys((*hosts, *_LOOPBACK_NAMES))]
        )
        purposes = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH])
        issuer = x509.AuthorityKeyIdentifier.from_issuer_public_key(self._key.public_key())
        certificate = (
            _builder(_name(name), self._certificate.subject, key, days)
            .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(_key_usage(signs_certificates=False), critical=True)
            .add_extension(purposes, critical=False)
            .add_extension(alternatives, critical=False)
            .add_extension(issuer, critical=False)
            .sign(self._key, hashes.SHA256())
        )
        write_secret(key_file, _key_pem(key))
        write_public(cert_file, certificate.public_bytes(serialization.Encoding.PEM))


def write_secret(path: Path, data: bytes) -> None:
    """Write a file that only its owner can read, even while it is being written."""
    _write(path, data, 0o600)


def write_public(path: Path, data: bytes) -> None:
    _write(path, data, 0o644)


def _write(path: Path, data: bytes, mode: int) -> None:
    """Replace a file atomically, so that readers see either the old or the new content. Raises ConfigInvalid."""
    draft = path.with_name(f".{path.name}.new")
    try:
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        with contextlib.suppress(FileNotFoundError):
            draft.unlink()
        with open(os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "wb") as file:
            file.write(data)
        draft.replace(path)
    except OSError as error:
        raise ConfigInvalid(str(path), [f"the file cannot be written: {error.strerror}"]) from error


def _read(certificate: Path, key: Path) -> tuple[x509.Certificate, ec.EllipticCurvePrivateKey]:
    try:
        signer = serialization.load_pem_private_key(key.read_bytes(), None)
        authority = x509.load_pem_x509_certificates(certificate.read_bytes())[-1]
    except OSError as error:
        raise ConfigInvalid(
            str(error.filename or key.parent), [f"the file cannot be read: {error.strerror}"]
        ) from error
    except (ValueError, TypeError) as error:
        raise ConfigInvalid(
            f"{certificate}, {key}",
            ["cannot load the CA certificate and its private key; both must be unencrypted PEM files"],
        ) from error
    if not isinstance(signer, ec.EllipticCurvePrivateKey) or signer.public_key() != authority.public_key():
        raise ConfigInvalid(str(key), [f"this private key does not match the certificate {certificate}"])
    return authority, signer


def _builder(
    subject: x509.Name, issuer: x509.Name, key: ec.EllipticCurvePrivateKey, days: float
) -> x509.CertificateBuilder:
    now = datetime.datetime.now(datetime.UTC)
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - _CLOCK_SKEW)
        .not_valid_after(now + datetime.timedelta(days=days))
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    )


def _key_usage(*, signs_certificates: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not signs_certificates,
        key_cert_sign=signs_certificates,
        crl_sign=signs_certificates,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )


def _name(text: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, text)])


def _subject_alt_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host)


def _key_pem(key: ec.EllipticCurvePrivateKey) -> bytes:
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
