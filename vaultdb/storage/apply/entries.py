"""Decodes committed log entries. An entry holds either proposals of commands, or the format versions to activate (ENTRY
and IN_USE in wire/ipc.py).
"""

from __future__ import annotations

from typing import Annotated, Any

from msgspec import DecodeError, Meta, Struct, msgpack

from vaultdb import versions
from vaultdb.errors import BadRequest, CorruptData
from vaultdb.versions import Versions
from vaultdb.wire.codec import unpack

_ARRAY_OF_ONE = b"\x91"


class DecodedEntry(Struct, array_like=True, forbid_unknown_fields=True):
    stamp_ms: Annotated[int, Meta(ge=0, le=(1 << 63) - 1)]
    proposals: list[tuple[int, int, Any, bytes]]
    """The origin, instance id, batch number and packed requests of each proposal."""
    behind_ms: Annotated[int, Meta(gt=-(1 << 62), lt=1 << 62)] | None = None
    """How far the cluster's clock, by which keys expire, is behind the wall clock, if the entry records that."""


_decode = msgpack.Decoder(DecodedEntry).decode


def is_in_use(payload: bytes) -> bool:
    return payload[:1] == _ARRAY_OF_ONE


def decode_in_use(index: int, payload: bytes) -> Versions | None:
    """Return the format versions that an IN_USE entry activates, or None for any other entry. Raises CorruptData."""
    if payload[:1] != _ARRAY_OF_ONE:
        return None
    try:
        return versions.in_use(unpack(payload)[0])
    except (BadRequest, ValueError) as error:
        raise CorruptData(f"the log entry at index {index} is damaged: its format versions cannot be read") from error


def decode_entry(index: int, payload: bytes) -> DecodedEntry:
    """Decode the entry at `index`. An empty payload is a no-op, without timestamp or proposals.

    Raise CorruptData if the entry itself cannot be read. A leader wrote it, so it is damaged or too new for this
    program, and skipping it would make this replica diverge.
    """
    try:
        return _decode(payload) if payload else DecodedEntry(0, [])
    except (DecodeError, ValueError, TypeError, OverflowError, RecursionError) as error:
        raise CorruptData(f"the log entry at index {index} cannot be read ({error})") from error


def decode_time(index: int, payload: bytes) -> tuple[int, int | None]:
    """Return `stamp_ms` and `behind_ms` of any entry. Raises CorruptData."""
    entry = decode_entry(index, b"" if is_in_use(payload) else payload)
    return entry.stamp_ms, entry.behind_ms
