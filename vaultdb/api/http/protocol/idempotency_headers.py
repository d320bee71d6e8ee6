"""Parses the headers Idempotency-Key and Vaultdb-Session. model/idempotency.py describes their format."""

from __future__ import annotations

import re
from collections.abc import Mapping

from vaultdb.api.model.idempotency import IdempotencyKey, from_key, from_session
from vaultdb.errors import BadRequest, shown

KEY_HEADER = b"idempotency-key"
SESSION_HEADER = b"vaultdb-session"
HEADERS: frozenset[bytes] = frozenset((KEY_HEADER, SESSION_HEADER))
_SESSION = re.compile(rb"([0-9A-Fa-f]+)[ \t]*;[ \t]*seq=([0-9]{1,19})[ \t]*;[ \t]*lowest=([0-9]{1,19})")


def parse_idempotency(headers: Mapping[bytes, bytes]) -> IdempotencyKey | None:
    """Return the idempotency key or session number from a request's headers, or None. Raises BadRequest, naming the
    header.
    """
    if HEADERS.isdisjoint(headers):
        return None
    key, session = headers.get(KEY_HEADER), headers.get(SESSION_HEADER)
    if key is not None and session is not None:
        raise BadRequest("Idempotency-Key and Vaultdb-Session exclude each other; send one of them")
    if key is not None:
        return from_key(key)
    assert session is not None, "one of the headers is there"
    found = _SESSION.fullmatch(session)
    if found is None:
        form = "<session in hex>; seq=<number>; lowest=<lowest unacknowledged number>"
        raise BadRequest(f"Vaultdb-Session is {shown(session.decode('latin-1'))}; it must be {form}")
    return from_session(found[1], int(found[2]), int(found[3]))
