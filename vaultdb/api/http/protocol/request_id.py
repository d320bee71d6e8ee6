"""The id by which a request can be found in the logs. The client names it with X-Request-Id, and the answer repeats it.
Pure, except that an id may be drawn at random.
"""

from __future__ import annotations

import re
import secrets

from vaultdb.api.http.protocol.checks import Headers

HEADER = b"x-request-id"
_VALID = re.compile(rb"[!-~]{1,64}")
"""Visible ASCII characters, which neither end a header nor a line of the log."""


def new() -> bytes:
    return secrets.token_hex(8).encode()


def of(headers: Headers) -> bytes:
    """The id that the client gave, or a new one if that is invalid. Empty if it gave none."""
    given = headers.get(HEADER)
    if given is None:
        return b""
    return given if _VALID.fullmatch(given) else new()
