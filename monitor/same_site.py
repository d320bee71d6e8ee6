"""Refuses requests that a web page of another site makes through an operator's browser."""

from __future__ import annotations

from collections.abc import Mapping
from ipaddress import ip_address
from urllib.parse import urlsplit

from vaultdb.config import Config
from vaultdb.errors import Forbidden, shown
from vaultdb.net import hosts

_SAME_SITE_VALUES = (b"same-origin", b"none")
"""The values of the header Sec-Fetch-Site which mean that a request comes from the monitor's own page, or from no web
page at all.
"""


def check(config: Config, headers: Mapping[bytes, bytes]) -> None:
    """Raise Forbidden for requests from pages of other sites.

    A site can also point its own name at this machine (DNS rebinding). That gains nothing if logins are required,
    because the browser sends the cookie only to the name that set it. Without logins, the Host header must be a trusted
    name.
    """
    host, origin = headers.get(b"host", b""), headers.get(b"origin")
    is_foreign = origin is not None and not hosts.is_origin_of(origin, host)
    if is_foreign or headers.get(b"sec-fetch-site", b"none") not in _SAME_SITE_VALUES:
        raise Forbidden("a web page of another site may not make this request")
    if not config.security.tokens and not _is_trusted_host(config, host.decode("latin-1")):
        raise Forbidden(
            f"this is not possible at the address {shown(host.decode('latin-1'))}, which could be that of another"
            " site; use an IP address, localhost or a host name of the configuration"
        )


def _is_trusted_host(config: Config, authority: str) -> bool:
    try:
        name = urlsplit(f"//{authority}").hostname or ""
        trusted = {"localhost", config.monitor.host.lower(), *(node.host.lower() for node in config.nodes)}
        return name in trusted or bool(ip_address(name))
    except ValueError:
        return False
