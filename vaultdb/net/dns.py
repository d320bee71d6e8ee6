"""Addresses of host names, looked up in threads: while a DNS server is silent, nothing else waits for it."""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from typing import NamedTuple

from vaultdb.net import hosts

Resolver = Callable[[str], Sequence[str]]
"""A host's addresses in numbers, the best first. May take long. Raises OSError when there are none."""


class DnsResult(NamedTuple):
    host: str
    addresses: tuple[str, ...]
    error: str = ""
    """Why there are none."""


def resolve_in_thread(host: str, callback: Callable[[DnsResult], None], resolve: Resolver = hosts.resolve) -> None:
    """Begin to; `callback` is called in another thread."""
    threading.Thread(target=lambda: callback(_resolve(host, resolve)), name="names", daemon=True).start()


def _resolve(host: str, resolve: Resolver) -> DnsResult:
    try:
        return DnsResult(host, tuple(resolve(host)))
    except OSError as error:
        return DnsResult(host, (), error.strerror or str(error))
