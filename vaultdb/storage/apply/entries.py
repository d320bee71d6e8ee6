"""Decodes committed log entries. An entry holds either proposals of commands, or the format versions to activate (ENTRY
and IN_USE in wire/ipc.py).
"""

from __future__ import annotations

from typing import Any, NamedTuple

from vaultdb import versions
from vaultdb.errors import BadRequest, CorruptData
from vaultdb.versions import Versions
from vaultdb.wire.codec import unpack

_ARRAY_OF_ONE = b"\x91"


class DecodedProposal(NamedTuple):
    """The commands that one api process sent together. The state machine validates `requests`."""

    origin: int
    instance_id: int
    requests: Any


def decode_in_use(index: int, payload: bytes) -> Versions | None:
    """Return the format versions that an IN_USE entry activates, or None for any other entry. Raises CorruptData."""
    if payload[:1] != _ARRAY_OF_ONE:
        return None
    try:
        return versions.in_use(unpack(payload)[0])
    except (BadRequest, ValueError) as error:
        raise CorruptData(f"the log entry at index {index} is damaged: its format versions cannot be read") from error


class DecodedEntry(NamedTuple):
    stamp_ms: int
    proposals: list[DecodedProposal]
    behind_ms: int | None = None
    """How far the cluster's clock, by which keys expire, is behind the wall clock. None if the entry does not record
    that.
    """


def decode_entry(index: int, payload: bytes) -> DecodedEntry:
    """Decode the entry at `index`. An empty payload is a no-op, without timestamp or proposals.

    Raise CorruptData if the entry itself cannot be read. A leader wrote it, so it is damaged or too new for this
    program, and skipping it would make this replica diverge. An unreadable proposal is its sender's fault and the same
    on every replica, so it just yields no requests.
    """
    stamp_ms, proposals, behind_ms = _fields(index, payload)
    return DecodedEntry(stamp_ms, [_decode_proposal(index, proposal) for proposal in proposals], behind_ms)


def decode_time(index: int, payload: bytes) -> tuple[int, int | None]:
    """Return `stamp_ms` and `behind_ms` of any entry, without decoding its proposals. Raises CorruptData."""
    return (0, None) if payload[:1] == _ARRAY_OF_ONE else _fields(index, payload)[::2]


def _fields(index: int, payload: bytes) -> tuple[int, list[object], int | None]:
    if not payload:
        return 0, [], None
    try:
        entry = unpack(payload)
    except BadRequest as error:
        raise CorruptData(f"the log entry at index {index} cannot be read: it is not valid MessagePack") from error
    # A `match` with patterns such as int(stamp_ms) would take 4 µs for each pattern.
    if type(entry) is list and 2 <= len(entry) <= 3:
        stamp_ms, proposals, *rest = entry
        is_time = not rest or (type(rest[0]) is int and abs(rest[0]) < 1 << 62)
        if isinstance(stamp_ms, int) and 0 <= stamp_ms < 1 << 63 and type(proposals) is list and is_time:
            return stamp_ms, proposals, rest[0] if rest else None
    raise CorruptData(f"the log entry at index {index} is malformed: expected a timestamp and a list of writes")


def _decode_proposal(index: int, proposal: object) -> DecodedProposal:
    if type(proposal) is list and len(proposal) == 4:
        origin, instance_id, _, packed = proposal
        if isinstance(origin, int) and isinstance(instance_id, int) and type(packed) is bytes:
            try:
                return DecodedProposal(origin, instance_id, unpack(packed))
            except BadRequest:
                return DecodedProposal(origin, instance_id, None)
    raise CorruptData(f"the log entry at index {index} contains a malformed batch of writes")
