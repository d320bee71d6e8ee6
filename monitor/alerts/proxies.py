"""Chooses the HTTP proxy for a URL, from the variables `https_proxy`, `http_proxy` and `no_proxy`."""

from __future__ import annotations

import base64
import contextlib
import os
from ipaddress import ip_address, ip_network
from typing import NamedTuple
from urllib.parse import SplitResult, unquote, urlsplit

from vaultdb.net import hosts


class HttpProxy(NamedTuple):
    host: str
    port: int
    headers: dict[str, str]
    """The Proxy-Authorization header, if the proxy's URL contains credentials."""


def proxy_for(scheme: str, host: str, port: int) -> HttpProxy | None:
    """Return the proxy to use, or None for a direct connection.

    Raises ValueError for an invalid proxy URL. The message never contains the proxy's password.
    """
    name = f"{scheme}_proxy"
    url = _variable(name)
    if not url or any(_matches(entry, host, port) for entry in _variable("no_proxy").replace(",", " ").lower().split()):
        return None
    with contextlib.suppress(ValueError):
        parts = urlsplit(url if "://" in url else f"http://{url}")
        if hosts.is_loopback(host) and not hosts.is_loopback(parts.hostname or ""):
            return None  # a proxy on another machine cannot reach this one's loopback
        if parts.scheme == "http" and parts.hostname:
            return HttpProxy(parts.hostname, parts.port or 80, _credentials(parts))
    raise ValueError(f"the environment variable {name} must be a URL like http://proxy.example.com:3128")


def _variable(name: str) -> str:
    """Read an environment variable. The lower-case spelling takes precedence over the upper-case one, even if it is
    empty.
    """
    return os.environ.get(name, os.environ.get(name.upper(), "")).strip()


def _matches(entry: str, host: str, port: int) -> bool:
    """Return whether an entry of `no_proxy` covers the host: `*`, a network, or a domain with an optional port."""
    with contextlib.suppress(ValueError):
        return ip_address(host) in ip_network(entry.strip("[]"), strict=False)
    domain, host = entry.lstrip("*").strip("."), host.removesuffix(".")
    return entry == "*" or any(f".{one}".endswith(f".{domain}") for one in (host, hosts.with_port(host, port)))


def _credentials(parts: SplitResult) -> dict[str, str]:
    if parts.username is None:
        return {}
    login = f"{unquote(parts.username)}:{unquote(parts.password or '')}"
    return {"Proxy-Authorization": f"Basic {base64.b64encode(login.encode()).decode()}"}
