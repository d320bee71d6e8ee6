"""Exactly-once writes: a request names its write, so that a second try gets the answer to the first. Pure, except for
`derive_id`.

    Idempotency-Key: <1 to 255 visible ASCII characters, no comma>
    Vaultdb-Session: <session, in hex>; seq=7; lowest=5

A key is remembered for limits.IDEMPOTENCY_TTL_MS. A session's answers are kept until `lowest`, the lowest sequence
number whose answer the client has not seen yet, passes them. The state machine compares a fingerprint of the command,
so that one name is never answered for two different writes. Header lines of one name are joined by commas: neither form
has one, so a request with two names is refused.
"""

from __future__ import annotations

import hashlib
import re
import secrets
from collections.abc import Mapping
from typing import Any, NamedTuple

from vaultdb import limits
from vaultdb.errors import BadRequest, shown
from vaultdb.kv.commands import DELETE_RANGE, Command
from vaultdb.wire.codec import pack, packer

KEY_HEADER = b"idempotency-key"
SESSION_HEADER = b"vaultdb-session"
HEADERS: frozenset[bytes] = frozenset((KEY_HEADER, SESSION_HEADER))

SEQUENCE_MAX = 2**63 - 1

_packed = packer()
"""For the event loop only, where all proposals are made."""

_BY_KEY = 0
_BY_SESSION = 1
_KEY = re.compile(rb"[!-+\--~]+")
_SESSION = re.compile(rb"([0-9A-Fa-f]+)[ \t]*;[ \t]*seq=([0-9]{1,19})[ \t]*;[ \t]*lowest=([0-9]{1,19})")


class IdempotencyKey(NamedTuple):
    """The name of a write: a key, or a session and a number in it."""

    key: bytes = b""
    session: bytes = b""
    sequence: int = 0
    lowest: int = 0
    request: bytes = b""
    """What was asked for, if each try may make another command of it."""

    def nth(self, position: int) -> IdempotencyKey:
        """The name of one operation of a batch, or of one try. No header can contain such a name. Raises BadRequest if
        it exceeds the limits.
        """
        if self.session:
            return self._replace(sequence=_checked_sequence(self.sequence + position))
        key = b"%s\x00%d" % (self.key, position)
        if len(key) > limits.IDEMPOTENCY_KEY_BYTES_MAX:
            limit = limits.IDEMPOTENCY_KEY_BYTES_MAX - (len(key) - len(self.key))
            raise BadRequest(f"Idempotency-Key has {len(self.key)} characters; the limit for this write is {limit}")
        return self._replace(key=key)

    def encode(self, command: Command) -> list[Any]:
        """The name as it stands in a PROPOSAL beside its command."""
        if command[0] == DELETE_RANGE and command[2] == limits.KEYS_END:
            command = [DELETE_RANGE, command[1], b"", command[3]]  # so is one without an end known since `ac90281`
        request = self.request or _packed(command)
        fingerprint = hashlib.blake2b(request, digest_size=limits.FINGERPRINT_BYTES).digest()
        if self.session:
            return [_BY_SESSION, self.session, self.sequence, self.lowest, fingerprint]
        return [_BY_KEY, self.key, fingerprint]


def is_valid_key(value: bytes) -> bool:
    """Whether it can be the value of Idempotency-Key."""
    return 1 <= len(value) <= limits.IDEMPOTENCY_KEY_BYTES_MAX and _KEY.fullmatch(value) is not None


def parse_idempotency(headers: Mapping[bytes, bytes]) -> IdempotencyKey | None:
    """The name that a request gives its write, or None. Raises BadRequest, naming the header."""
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


def parse_session(text: bytes) -> bytes:
    """The session in hexadecimal digits. Raises BadRequest."""
    try:
        session = bytes.fromhex(text.decode("ascii"))
    except ValueError:
        session = b""
    if not 1 <= len(session) <= limits.SESSION_BYTES_MAX or len(text) != 2 * len(session):
        what = f"1 to {limits.SESSION_BYTES_MAX} bytes in hexadecimal digits"
        raise BadRequest(f"the session {shown(text.decode('latin-1'))} is not {what}")
    return session


def derive_id(idempotency_key: IdempotencyKey | None, purpose: bytes, size_bytes: int) -> bytes:
    """A new name for a lease or session. It is random, but the same at every try of a write that may be repeated."""
    if idempotency_key is None:
        return secrets.token_bytes(size_bytes)
    name = pack([purpose, idempotency_key.key, idempotency_key.session, idempotency_key.sequence])
    return hashlib.blake2b(name, digest_size=size_bytes).digest()


def from_session(session: bytes, sequence: int, lowest: int) -> IdempotencyKey:
    """The name of a write by its number in a session, which is given in hexadecimal digits. Raises BadRequest."""
    _checked_sequence(sequence)
    if not 1 <= lowest <= sequence:
        raise BadRequest(f"Vaultdb-Session: lowest is {lowest}; it must be from 1 to seq, which is {sequence}")
    return IdempotencyKey(session=parse_session(session), sequence=sequence, lowest=lowest)


def from_key(key: bytes) -> IdempotencyKey:
    """The name of a write by its key. Raises BadRequest."""
    if not is_valid_key(key):
        what = f"one of 1 to {limits.IDEMPOTENCY_KEY_BYTES_MAX} visible ASCII characters, no comma among them"
        raise BadRequest(f"Idempotency-Key is {shown(key.decode('latin-1'))}; it must be {what}")
    return IdempotencyKey(key=key)


def _checked_sequence(sequence: int) -> int:
    if not 1 <= sequence <= SEQUENCE_MAX:
        raise BadRequest(f"Vaultdb-Session: seq is {sequence}; it must be from 1 to {SEQUENCE_MAX}")
    return sequence
