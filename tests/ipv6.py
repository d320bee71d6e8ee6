"""A marker that skips tests on machines without the IPv6 loopback address ::1."""

from __future__ import annotations

import socket

import pytest


def _has_loopback() -> bool:
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        return False
    return True


needs_ipv6 = pytest.mark.skipif(not _has_loopback(), reason="NOT TESTED: this machine has no IPv6 address ::1")
