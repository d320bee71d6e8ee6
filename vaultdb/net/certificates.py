"""The server side of TLS, for nodes and the monitor. When a certificate file is replaced, the new certificate is used
from then on.
"""

from __future__ import annotations

import asyncio
import contextlib
import ssl
from typing import Any, NamedTuple

from vaultdb.config import SecuritySettings
from vaultdb.errors import ConfigInvalid
from vaultdb.net.tls import Trust, load_authorities, load_key
from vaultdb.runtime.clock import NS_PER_S, monotonic_ns, wall_ms
from vaultdb.runtime.disks import file_stamps
from vaultdb.runtime.logs import logger

RELOAD_CHECK_INTERVAL_NS = 2 * NS_PER_S
_EXPIRY_CHECK_INTERVAL_NS = 24 * 3600 * NS_PER_S
_DAYS_LEFT_MIN = 30
_DAY_MS = 24 * 3600 * 1000
_CLIENT_CERTS = {"none": ssl.CERT_NONE, "optional": ssl.CERT_OPTIONAL, "required": ssl.CERT_REQUIRED}
_X509_V_ERR_CERT_HAS_EXPIRED = 10
_X509_V_FLAG_NO_CHECK_TIME = 0x200000


class Expiry(NamedTuple):
    """When a certificate chain stops being valid."""

    ends_ms: int
    authority: str
    """The subject of the CA certificate that expires then, or empty if it is the chain's own certificate."""


class ServerCertificates:
    """The certificate that a server presents and the authorities that it trusts, reloaded when their files change.

    `context` stays the same object for the life of the process. Each handshake switches to the context that was built
    from the newest consistent set of files.
    """

    def __init__(self, security: SecuritySettings, name: str) -> None:
        """Load the certificate of `name`, which is a node's name or `monitor`. Raises ConfigInvalid."""
        self._security = security
        self._cert_file, self._key_file = security.cert_of(name)
        self._stamp = self._file_stamps()
        self._next_reload_check_ns = monotonic_ns() + RELOAD_CHECK_INTERVAL_NS
        self._newest = self.context = self._create_context()
        self.context.sni_callback = self._select_context
        self._log = logger("tls")
        self._fault = ""
        self._next_expiry_check_ns = 0
        self.expiry: Expiry | None = None
        """The first expiry in the certificate's chain. It is None before the first check, and if there is a `fault`."""
        self.fault: str | None = None
        """The reason why clients cannot verify the certificate, other than an expiry, or None."""

    def sweep(self, now_ns: int) -> None:
        """Reload the files if they have changed, and check the expiry once a day. Call this regularly."""
        if now_ns < self._next_reload_check_ns:
            return
        self._next_reload_check_ns = now_ns + RELOAD_CHECK_INTERVAL_NS
        if now_ns >= self._next_expiry_check_ns:
            self._next_expiry_check_ns = now_ns + _EXPIRY_CHECK_INTERVAL_NS
            self._check_validity()
        stamp = self._file_stamps()
        if stamp == self._stamp:
            return
        try:
            self._newest = self._create_context()
        except ConfigInvalid as error:  # one of the files may still be being written
            if self._fault != str(error):
                self._fault = str(error)
                self._log.warning("the new certificates cannot be used; keeping the old ones", why=self._fault)
            return
        self._stamp, self._fault = stamp, ""
        self._log.info("certificate reloaded", file=self._cert_file)
        self._check_validity()

    def _check_validity(self) -> None:
        """Log a warning if the chain expires soon, or if clients cannot verify it."""
        self.expiry, self.fault = self.validity()
        if self.expiry is None:
            self._log.warning("clients cannot verify the certificate", file=self._cert_file, why=self.fault)
            return
        fields = {"file": self._cert_file} | ({"authority": self.expiry.authority} if self.expiry.authority else {})
        if (left_ms := self.expiry.ends_ms - wall_ms()) <= 0:
            self._log.warning("clients cannot verify the certificate", why="certificate has expired", **fields)
        elif left_ms < _DAYS_LEFT_MIN * _DAY_MS:
            self._log.warning("the certificate expires soon", days_left=left_ms // _DAY_MS, **fields)

    def validity(self) -> tuple[Expiry | None, str | None]:
        """Return (first expiry, None), or (None, reason) if clients reject the certificate for another reason."""
        try:
            return first_expiry(self._newest, self._security.ca_file), None
        except (ssl.SSLError, ConfigInvalid) as error:
            return None, error.verify_message if isinstance(error, ssl.SSLCertVerificationError) else str(error)

    def _select_context(self, connection: ssl.SSLObject, _name: str | None, _context: ssl.SSLContext) -> None:
        connection.context = self._newest

    def _file_stamps(self) -> object:
        return file_stamps(self._cert_file, self._key_file, self._security.ca_file)

    def _create_context(self) -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        load_key(context, self._cert_file, self._key_file)
        context.verify_mode = _CLIENT_CERTS[self._security.client_certs]
        if context.verify_mode != ssl.CERT_NONE:
            load_authorities(context, self._security.ca_file)
        return context


def status_fields(expiry: Expiry | None, fault: str | None) -> dict[str, Any]:
    """Return the result of `ServerCertificates.validity` as it appears in /status."""
    return {"ends_ms": expiry and expiry.ends_ms, "fault": fault}


def first_expiry(listener: ssl.SSLContext, ca_file: str) -> Expiry:
    """Return the first expiry in the certificate chain of `listener`, which may be in the past.

    The chain is verified as a client would do it. Raises SSLError if that fails for another reason than an expiry, and
    ConfigInvalid if `ca_file` cannot be read.
    """
    caller = Trust(ca_file).context()
    caller.check_hostname = False
    return _first_expiry(caller, listener)


def expired_client_certificate(trust: Trust) -> str:
    """Describe the expired certificate in the chain of the client certificate, or return "" if there is none."""
    ca_file, cert_file, key_file = trust.files
    if not (ca_file and cert_file):
        return ""
    caller, listener = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    caller.check_hostname, caller.verify_mode, listener.verify_mode = False, ssl.CERT_NONE, ssl.CERT_REQUIRED
    try:
        for context in (caller, listener):
            load_key(context, cert_file, key_file or None)
        load_authorities(listener, ca_file)
        expiry = _first_expiry(listener, caller)
    except (ssl.SSLError, ConfigInvalid):
        return ""
    if expiry.ends_ms > wall_ms():
        return ""
    authority = f"the CA certificate {expiry.authority!r} of " if expiry.authority else ""
    return f"{authority}the client certificate {cert_file}"


def _first_expiry(verifier: ssl.SSLContext, presenter: ssl.SSLContext) -> Expiry:
    """Return the first expiry in the chain of `presenter`. This may change the flags of `verifier`."""
    try:
        chain = _verified_chain(verifier, presenter)
    except ssl.SSLCertVerificationError as error:
        if error.verify_code != _X509_V_ERR_CERT_HAS_EXPIRED:
            raise
        verifier.verify_flags |= _X509_V_FLAG_NO_CHECK_TIME
        chain = _verified_chain(verifier, presenter)
    return min(
        Expiry(1000 * int(ssl.cert_time_to_seconds(one["notAfter"])), _subject(one) if depth else "")
        for depth, one in enumerate(chain)
    )


def _verified_chain(verifier: ssl.SSLContext, presenter: ssl.SSLContext) -> list[dict[str, Any]]:
    """Run a handshake in memory, and return the certificates of `presenter` up to the root. Raises SSLError."""
    is_server = verifier.protocol == ssl.PROTOCOL_TLS_SERVER
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    verifying: Any = verifier.wrap_bio(incoming, outgoing, server_side=is_server)
    presenting = presenter.wrap_bio(outgoing, incoming, server_side=not is_server)
    for side in (verifying, presenting) * 4:
        with contextlib.suppress(ssl.SSLWantReadError):
            side.do_handshake()
            if side is verifying:  # In TLS 1.3, a client finishes before the server can miss its certificate.
                break
    # The public method exists only from Python 3.13 on, and does not decode the certificates.
    return [one.get_info() for one in verifying._sslobj.get_verified_chain()]


def _subject(certificate: dict[str, Any]) -> str:
    return ", ".join(value for part in certificate["subject"] for _, value in part) or "unnamed"


def client_common_name(connection: asyncio.BaseTransport) -> str:
    """Return the common name of the client's verified certificate, or an empty string if there is none."""
    certificate = connection.get_extra_info("peercert") or {}
    names = [value for part in certificate.get("subject", ()) for name, value in part if name == "commonName"]
    return names[0] if len(names) == 1 else ""


def certificates_of(security: SecuritySettings, name: str) -> ServerCertificates | None:
    """Return the certificates of `name`, or None if TLS is off. Raises ConfigInvalid."""
    return ServerCertificates(security, name) if security.has_tls else None
