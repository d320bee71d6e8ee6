"""Exactly-once writes. A client identifies a write, so that a retry gets the result of the first attempt. There are two
forms, which HTTP sends as headers:

    Idempotency-Key: <1 to 255 visible ASCII characters, no comma>
    Vaultdb-Session: <session, in hex>; seq=7; lowest=5

A key is remembered for limits.IDEMPOTENCY_TTL_MS. A session's results are kept until `lowest`, the lowest sequence
number whose result the client has not seen yet, passes them. The state machine also compares a fingerprint of the
command, so that a reused key never returns the result of a different write. Neither form may contain a comma, so a
repeated header, whose lines are joined by commas, is refused.
"""

from __future__ import annotations

import hashlib
import re
import secrets
from collections.abc import Sequence
from typing import Any, NamedTuple

from vaultdb import limits
from vaultdb.api.model.holds import HoldingTxn
from vaultdb.errors import BadRequest, shown
from vaultdb.kv.commands import Command, DeleteRange
from vaultdb.wire.codec import pack, packer

SEQUENCE_MAX = 2**63 - 1

_packed = packer()
"""A reusable msgpack encoder. It is not thread-safe, so only the event loop may use it."""

_BY_KEY = 0
_BY_SESSION = 1
_KEY = re.compile(rb"[!-+\--~]+")


class IdempotencyKey(NamedTuple):
    """Identifies a write across retries, either by `key` or by `session` and `sequence`."""

    key: bytes = b""
    session: bytes = b""
    sequence: int = 0
    lowest: int = 0
    request: bytes = b""
    """If not empty, these bytes are hashed instead of the command to check that a retry is the same write. This is for
    requests that may produce a different command on each retry.
    """

    def nth(self, position: int) -> IdempotencyKey:
        """Derive the idempotency key for the operation at `position` in a batch, or for the attempt with that number.
        Clients cannot send a derived key themselves, because it contains a NUL byte. Raises BadRequest if the key or
        sequence number exceeds its limit.
        """
        if self.session:
            return self._replace(sequence=_checked_sequence(self.sequence + position))
        key = b"%s\x00%d" % (self.key, position)
        if len(key) > limits.IDEMPOTENCY_KEY_BYTES_MAX:
            limit = limits.IDEMPOTENCY_KEY_BYTES_MAX - (len(key) - len(self.key))
            raise BadRequest(
                f"Idempotency-Key has {len(self.key)} characters; the limit for this write is {limit},"
                " because the node adds a suffix to it"
            )
        return self._replace(key=key)

    def encode(self, command: Command) -> list[Any]:
        """Return the key and the command's fingerprint in the format of a PROPOSAL (wire/ipc.py)."""
        if isinstance(command, DeleteRange) and command.end == limits.KEYS_END:
            # open ranges keep the fingerprint of release `ac90281`
            command = command._replace(end=b"")
        elif type(command) is HoldingTxn:  # The hold depends on the token, which may change between retries.
            command = command.without_hold()
        request = self.request or _packed(command)
        fingerprint = hashlib.blake2b(request, digest_size=limits.FINGERPRINT_BYTES).digest()
        if self.session:
            return [_BY_SESSION, self.session, self.sequence, self.lowest, fingerprint]
        return [_BY_KEY, self.key, fingerprint]


def is_valid_key(value: bytes) -> bool:
    """Return whether `value` is a valid idempotency key."""
    return 1 <= len(value) <= limits.IDEMPOTENCY_KEY_BYTES_MAX and _KEY.fullmatch(value) is not None


def parse_session(text: bytes) -> bytes:
    """Parse a session id from hexadecimal digits. Raises BadRequest."""
    try:
        session = bytes.fromhex(text.decode("ascii"))
    except ValueError:
        session = b""
    if not 1 <= len(session) <= limits.SESSION_BYTES_MAX or len(text) != 2 * len(session):
        what = f"an even number of hexadecimal digits (2 to {2 * limits.SESSION_BYTES_MAX})"
        raise BadRequest(f"the session id {shown(text.decode('latin-1'))} is not valid; expected {what}")
    return session


def derive_id(idempotency_key: IdempotencyKey | None, purpose: bytes, size_bytes: int) -> bytes:
    """Return an id for a new lease or session. It is random, or derived from the idempotency key if there is one, so
    that every retry gets the same id.
    """
    if idempotency_key is None:
        return secrets.token_bytes(size_bytes)
    name = pack([purpose, idempotency_key.key, idempotency_key.session, idempotency_key.sequence])
    return hashlib.blake2b(name, digest_size=size_bytes).digest()


def from_session(session: bytes, sequence: int, lowest: int) -> IdempotencyKey:
    """Identify a write by its sequence number in a session, whose id is given in hexadecimal digits. Raises
    BadRequest.
    """
    _checked_sequence(sequence)
    if not 1 <= lowest <= sequence:
        raise BadRequest(
            f'the sequence number of the oldest pending write ("lowest") is {lowest};'
            f" it must be between 1 and this write's sequence number ({sequence})"
        )
    return IdempotencyKey(session=parse_session(session), sequence=sequence, lowest=lowest)


def from_key(key: bytes) -> IdempotencyKey:
    """Identify a write by a key that the client chose. Raises BadRequest."""
    if not is_valid_key(key):
        what = f"1 to {limits.IDEMPOTENCY_KEY_BYTES_MAX} printable ASCII characters, with no spaces or commas"
        raise BadRequest(f"Idempotency-Key is {shown(key.decode('latin-1'))}; it must be {what}")
    return IdempotencyKey(key=key)


def _checked_sequence(sequence: int) -> int:
    if not 1 <= sequence <= SEQUENCE_MAX:
        raise BadRequest(f"the session's sequence number is {sequence}; it must be between 1 and {SEQUENCE_MAX}")
    return sequence


IdempotencyKeys = Sequence[IdempotencyKey | None] | None
"""The idempotency key of each command, or None if no command has one. A command with a key is executed at most once,
however often it is proposed.
"""
