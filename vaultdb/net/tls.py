"""The client side of TLS: which authorities to trust, and which certificate to present. The server side is in
vaultdb/net/certificates.py.
"""

from __future__ import annotations

import http.client
import os
import ssl
from functools import lru_cache
from typing import TYPE_CHECKING

from vaultdb.errors import ConfigInvalid, Unavailable, Untrusted
from vaultdb.runtime.disks import FileStamps, file_stamps

if TYPE_CHECKING:
    from vaultdb.config import SecuritySettings

CALLER = "client"
"""The name of the client certificate that the commands and the monitor present. It replaces `{name}` in the configured
certificate paths.
"""
MONITOR = "monitor"
"""The name of the server certificate of the monitor's web page. It replaces `{name}` in the configured certificate
paths.
"""
_PLAIN = ("WRONG_VERSION_NUMBER", "HTTP_REQUEST", "RECORD_LAYER_FAILURE")
"""The reasons that OpenSSL gives if the other side answers without TLS."""


def load_key(context: ssl.SSLContext, cert_file: str, key_file: str | None = None) -> None:
    """Load a certificate and its private key into `context`. Raises ConfigInvalid with the name of the file."""

    def no_password() -> str:
        raise ValueError("the private key is encrypted, which is not supported; remove its passphrase")

    try:
        context.load_cert_chain(cert_file, key_file, no_password)
    except (OSError, ValueError) as error:
        names = cert_file if key_file is None else f"{cert_file}, {key_file}"
        raise ConfigInvalid(
            names, [_describe_load_error(error, "a certificate and its private key in PEM format")]
        ) from error


def load_authorities(context: ssl.SSLContext, ca_file: str) -> None:
    """Load the trusted CA certificates into `context`. Raises ConfigInvalid with the name of the file."""
    try:
        context.load_verify_locations(ca_file)
    except OSError as error:
        raise ConfigInvalid(ca_file, [_describe_load_error(error, "certificates in PEM format")]) from error


def _describe_load_error(error: Exception, wanted: str) -> str:
    if isinstance(error, ssl.SSLError):
        if error.reason == "KEY_VALUES_MISMATCH":
            return "the private key does not match the certificate"
        return f"invalid file contents; expected {wanted}"
    return f"cannot be read: {error.strerror}" if isinstance(error, OSError) else str(error)


def reason(error: OSError) -> str:
    """Describe why a connection failed, for an error message."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"its certificate is not accepted: {error.verify_message}"
    if isinstance(error, ssl.SSLError):
        if error.reason in _PLAIN:
            return "it does not use TLS"
        return f"TLS failed: {(error.reason or str(error)).replace('_', ' ').lower()}"
    return error.strerror or str(error)


def verification_error(error: object) -> str:
    """Return why the peer's certificate was rejected, or an empty string if `error` is of another kind."""
    return error.verify_message if isinstance(error, ssl.SSLCertVerificationError) else ""


def not_reached(name: str, error: OSError) -> Unavailable:
    """The error to raise if no connection to `name` could be made."""
    is_final = isinstance(error, ssl.SSLCertVerificationError) or getattr(error, "reason", None) in _PLAIN
    message = f"{name} cannot be reached: {reason(error) or 'no answer'}"
    return Untrusted(message) if is_final else Unavailable(message)


class Trust:
    """The CA bundle and the client certificate for connections to nodes. The files are reloaded when they change."""

    def __init__(self, ca_file: str | None = None, cert_file: str | None = None, key_file: str | None = None) -> None:
        """Load the files. Without `ca_file`, the system's CAs are trusted. `cert_file` may also contain the key. Raises
        ConfigInvalid.
        """
        files = (ca_file, cert_file, key_file)
        self._ca_file, self._cert_file, self._key_file = (os.path.expanduser(one or "") for one in files)
        self._stamp = self._file_stamps()
        self._context = self._create_context()

    def __reduce__(self) -> tuple[type[Trust], tuple[str, ...]]:
        """Pickle only the file names, so that another process loads the files itself."""
        return Trust, self.files

    @property
    def files(self) -> tuple[str, str, str]:
        """The CA file, the client certificate and its key. Each is empty if it was not given."""
        return self._ca_file, self._cert_file, self._key_file

    def context(self) -> ssl.SSLContext:
        """The context for the next connection."""
        stamp = self._file_stamps()
        if stamp != self._stamp:
            try:
                self._context = self._create_context()
            except ConfigInvalid:  # the files are being written
                return self._context
            self._stamp = stamp
        return self._context

    not_reached = staticmethod(not_reached)
    """Returns the error to raise if a connection fails. It is the module's function `not_reached`, so that code with a
    Trust can call it without importing this module, which would load `ssl` at startup.
    """

    def _file_stamps(self) -> FileStamps:
        return file_stamps(*filter(None, self.files))

    def _create_context(self) -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        if self._ca_file:
            load_authorities(context, self._ca_file)
        else:
            context.load_default_certs()
        if self._cert_file:
            load_key(context, self._cert_file, self._key_file or None)
        return context


@lru_cache(8)  # programs that watch a cluster call this again and again
def trust_of(security: SecuritySettings) -> Trust | None:
    """Return the Trust for connecting to the configured nodes, or None if TLS is off. Raises ConfigInvalid."""
    if not security.has_tls:
        return None
    if security.client_certs == "none":
        return Trust(security.ca_file)
    cert_file, key_file = security.cert_of(CALLER)
    return Trust(security.ca_file, cert_file, key_file)


def connection(host: str, port: int, trust: Trust | None, timeout_s: float) -> http.client.HTTPConnection:
    """An HTTP or HTTPS connection that is not open yet."""
    if trust is None:
        return http.client.HTTPConnection(host, port, timeout=timeout_s)
    name = host.removesuffix(".")  # certificates do not have the dot that may end a complete name
    return http.client.HTTPSConnection(name, port, timeout=timeout_s, context=trust.context())
