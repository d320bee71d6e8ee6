"""Cursors say where the next page of a scan begins. A client gets one with each page, and sends it back for the next.

A cursor is the unpadded base64url of three parts: a checksum of the other two, a digest keyed with a secret of this
process, and the msgpack array of a version and the fields of `ScanCursor`. The checksum detects text that is not a
cursor. The digest detects cursors from other processes, whose view numbers mean nothing here. A cursor for an earlier
revision has no view and is valid on every node, so its digest uses no secret.
"""

from __future__ import annotations

import base64
import hashlib
import secrets
from typing import NamedTuple

from vaultdb import limits
from vaultdb.api.model.levels import LEVELS, REVISION_MAX
from vaultdb.errors import BadRequest, CursorExpired
from vaultdb.wire import ipc
from vaultdb.wire.codec import pack, unpack

_VERSION = 2
_CHECKSUM_BYTES = 8
_DIGEST_BYTES = 16
_CURSOR_CHARACTERS_MAX = 16_384


class ScanCursor(NamedTuple):
    """The part of a scan that remains to be read, and the storage snapshot ("view") or earlier revision that it
    reads.
    """

    view: int
    """The number of the snapshot that storage keeps for the scan, or 0 for a scan of an earlier revision."""
    applied_index: int
    revision: int
    """The revision that the scan reads. Together with `applied_index`, it identifies the storage snapshot. The snapshot
    number in `view` is not enough for that, because a restarted storage process reuses numbers.
    """
    start: bytes
    end: bytes
    flags: int
    revision_at_least: int
    consistency: str
    """The name of the consistency level at which the scan began."""


class CursorCodec:
    """Encodes and decodes the cursors of one process."""

    def __init__(self) -> None:
        self._secret = secrets.token_bytes(32)

    def encode(self, cursor: ScanCursor) -> str:
        content = pack((_VERSION, *cursor))
        covered = _digest(content, self._secret if cursor.view else b"") + content
        return to_base64(_checksum(covered) + covered)

    def decode(self, text: str) -> ScanCursor:
        """Parse a cursor. Raises BadRequest if the text is not a cursor, and CursorExpired if another process issued
        it.
        """
        raw = from_base64(text)
        checksum, covered = raw[:_CHECKSUM_BYTES], raw[_CHECKSUM_BYTES:]
        if len(covered) <= _DIGEST_BYTES or checksum != _checksum(covered):
            raise invalid_cursor()
        digest, content = covered[:_DIGEST_BYTES], covered[_DIGEST_BYTES:]
        if digest == _digest(content):
            return _parse_historical(content)
        if not secrets.compare_digest(digest, _digest(content, self._secret)):
            raise CursorExpired(
                "this cursor comes from another node, or from before this node restarted; start the scan again"
            )
        _, *fields = unpack(content)
        return ScanCursor(*fields)


def to_base64(content: bytes) -> str:
    return base64.urlsafe_b64encode(content).rstrip(b"=").decode()


def from_base64(text: str) -> bytes:
    """Decode the result of `to_base64`. Raises BadRequest."""
    if len(text) > _CURSOR_CHARACTERS_MAX:
        raise invalid_cursor()
    try:
        return base64.b64decode(text.encode("ascii") + b"=" * (-len(text) % 4), altchars=b"-_", validate=True)
    except ValueError as error:
        raise invalid_cursor() from error


def _parse_historical(content: bytes) -> ScanCursor:
    """Parse the cursor of a scan of an earlier revision. Anyone can forge such a cursor, so each field is validated,
    and its range must exclude internal keys.
    """
    match unpack(content):
        case [int(_), 0, int(index), int(revision), bytes(start), bytes(end), int(flags), 0, str(level)] if (
            0 <= revision <= REVISION_MAX and end <= limits.KEYS_END and flags in (0, ipc.KEYS_ONLY) and level in LEVELS
        ):
            return ScanCursor(0, index, revision, start, end, flags, 0, level)
    raise invalid_cursor()


def _digest(content: bytes, secret: bytes = b"") -> bytes:
    return hashlib.blake2b(content, digest_size=_DIGEST_BYTES, key=secret).digest()


def _checksum(covered: bytes) -> bytes:
    return hashlib.blake2b(covered, digest_size=_CHECKSUM_BYTES).digest()


def invalid_cursor() -> BadRequest:
    return BadRequest("the cursor is not valid; send the cursor from the previous page unchanged")
