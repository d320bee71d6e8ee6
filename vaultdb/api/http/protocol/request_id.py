"""Request ids, by which a request can be found in the logs. The client sends one as X-Request-Id, and the response
repeats it.
"""

from __future__ import annotations

import re
import secrets

from vaultdb.api.http.protocol.checks import Headers

HEADER = b"x-request-id"
_VALID = re.compile(rb"[!-~]{1,64}")
"""Matches a valid id. It has only visible ASCII characters, so it cannot break a header or a log line."""


def new() -> bytes:
    return secrets.token_hex(8).encode()


def of(headers: Headers) -> bytes:
    """Return the X-Request-Id that the client sent, or b"" if it sent none. An invalid id is replaced by a random
    id.
    """
    given = headers.get(HEADER)
    if given is None:
        return b""
    return given if _VALID.fullmatch(given) else new()
