"""Resolves host names in threads, so that an unresponsive DNS server blocks nothing else."""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from typing import NamedTuple

from vaultdb.net import hosts

Resolver = Callable[[str], Sequence[str]]
"""A function that returns a host's IP addresses, the preferred one first. It may block, and raises OSError if there are
none.
"""


class DnsResult(NamedTuple):
    host: str
    addresses: tuple[str, ...]
    error: str = ""
    """The reason why the lookup failed, or an empty string."""


def resolve_in_thread(host: str, callback: Callable[[DnsResult], None], resolve: Resolver = hosts.resolve) -> None:
    """Start to resolve `host` in a new thread, and call `callback` with the result in that thread."""
    threading.Thread(target=lambda: callback(_resolve(host, resolve)), name="names", daemon=True).start()


def _resolve(host: str, resolve: Resolver) -> DnsResult:
    try:
        return DnsResult(host, tuple(resolve(host)))
    except OSError as error:
        return DnsResult(host, (), error.strerror or str(error))
