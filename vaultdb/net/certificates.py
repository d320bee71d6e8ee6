"""The server side of TLS, for nodes and the monitor. When a certificate file is replaced, the new certificate is used
from then on.
"""

from __future__ import annotations

import asyncio
import contextlib
import ssl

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
        self.expires_ms: int | None = None
        """The wall-clock time at which the certificate expires. It is None before the first check, and if clients
        cannot verify the certificate.
        """
        self.fault: str | None = None
        """The reason why clients cannot verify the certificate, or None."""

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
        """Log a warning if the certificate expires soon, or if clients cannot verify it."""
        self.expires_ms, self.fault = self.validity()
        if self.expires_ms is None:
            self._log.warning("clients cannot verify the certificate", file=self._cert_file, why=self.fault)
        elif (left_ms := self.expires_ms - wall_ms()) < _DAYS_LEFT_MIN * _DAY_MS:
            self._log.warning("the certificate expires soon", file=self._cert_file, days_left=left_ms // _DAY_MS)

    def validity(self) -> tuple[int | None, str | None]:
        """Return (expiry time in ms, None) if clients can verify the certificate, or else (None, reason)."""
        try:
            return wall_ms() + int(1000 * seconds_left(self._newest, self._security.ca_file)), None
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


def seconds_left(listener: ssl.SSLContext, ca_file: str) -> float:
    """Return the number of seconds until the certificate of `listener` expires.

    The certificate is verified as a client would do it, with a handshake in memory. Raises SSLError if that fails, and
    ConfigInvalid if `ca_file` cannot be read.
    """
    context = Trust(ca_file).context()
    context.check_hostname = False
    to_caller, to_listener = ssl.MemoryBIO(), ssl.MemoryBIO()
    caller = context.wrap_bio(to_caller, to_listener)
    server = listener.wrap_bio(to_listener, to_caller, server_side=True)
    for side in (caller, server) * 3:
        with contextlib.suppress(ssl.SSLWantReadError):
            side.do_handshake()
            if side is caller:  # In TLS 1.3, it finishes before the server can miss a client certificate.
                break
    certificate = caller.getpeercert() or {}
    return ssl.cert_time_to_seconds(str(certificate["notAfter"])) - wall_ms() / 1000


def client_common_name(connection: asyncio.BaseTransport) -> str:
    """Return the common name of the client's verified certificate, or an empty string if there is none."""
    certificate = connection.get_extra_info("peercert") or {}
    names = [value for part in certificate.get("subject", ()) for name, value in part if name == "commonName"]
    return names[0] if len(names) == 1 else ""


def certificates_of(security: SecuritySettings, name: str) -> ServerCertificates | None:
    """Return the certificates of `name`, or None if TLS is off. Raises ConfigInvalid."""
    return ServerCertificates(security, name) if security.has_tls else None
