"""The state hash: equal on two replicas exactly if they hold the same state at the same revision.

    blake2b-256 over, for every key of the kinds 0x01 to 0x03 (storage/db/layout.py) in byte order,
        key length (4 bytes) · stored length (4 bytes) · key (its kind first) · stored (as it is)
    and at the end the revision of the state (8 bytes).

All numbers are big-endian. Data and the state machine's bookkeeping are hashed alike, so that sessions, leases and
deadlines that differ show too. History is no part of the state.
"""

from __future__ import annotations

import hashlib
import struct
from bisect import bisect_left
from typing import NamedTuple

from vaultdb import limits
from vaultdb.kv.machine import AppliedPosition
from vaultdb.storage.db.engine import Engine
from vaultdb.storage.db.layout import DATA

_LENGTHS = struct.Struct(">II")
_REVISION = struct.Struct(">Q")
_DIGEST_BYTES = 32
_KEYS_END = DATA + limits.KEYS_END
_REQUESTS_WAITING_MAX = 16
_SLICE_KEYS_MAX = 2_000
_SLICE_BYTES_MAX = 1 * limits.MIB
"""A slice takes some 2 ms, so that requests get their turn in between."""


class StateDigest:
    """The hash of the state at one instant, computed in slices while the state moves on. Close it before the engine."""

    def __init__(self, engine: Engine) -> None:
        self.position: AppliedPosition = engine.position()
        self.keys = 0
        """Of clients."""
        self._hash = hashlib.blake2b(digest_size=_DIGEST_BYTES)
        self._scan = engine.scan_state()

    def advance(self) -> bool:
        """Hash one slice. True when that was the last. Raises CorruptData rather than leave anything out."""
        slice_ = self._scan.take(_SLICE_KEYS_MAX, _SLICE_BYTES_MAX)
        if not slice_:
            self._hash.update(_REVISION.pack(self.position.revision))
            self.close()
            return True
        parts: list[bytes] = []
        for key, stored in slice_:
            parts += (_LENGTHS.pack(len(key), len(stored)), key, stored)
        self._hash.update(b"".join(parts))
        self.keys += bisect_left(slice_, (_KEYS_END,))
        return False

    def hexdigest(self) -> str:
        """Meaningful once `advance` returned True."""
        return self._hash.hexdigest()

    def close(self) -> None:
        """Let go of the pinned view."""
        self._scan.close()


class DigestRequest(NamedTuple):
    """A process that wants the hash; `instance_id` and `batch` are its own and are sent back as they came."""

    sender: bytes
    instance_id: int
    batch: int


class DigestQueue:
    """At most one scan at a time; all who asked before it began get its result."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._waiting: list[DigestRequest] = []
        self._served: list[DigestRequest] = []
        self._digest: StateDigest | None = None

    @property
    def busy(self) -> bool:
        return self._digest is not None or bool(self._waiting)

    def add(self, request: DigestRequest) -> bool:
        """False, and the asker is forgotten, when too many wait."""
        if len(self._waiting) >= _REQUESTS_WAITING_MAX:
            return False
        self._waiting.append(request)
        return True

    def advance(self) -> tuple[list[DigestRequest], StateDigest] | None:
        """Do one slice, if there is anything to do. At the end of a scan: who asked, and the finished digest."""
        if self._digest is None:
            if not self._waiting:
                return None
            self._digest = StateDigest(self._engine)
            self._served, self._waiting = self._waiting, []
        if not self._digest.advance():
            return None
        finished, self._digest = self._digest, None
        return self._served, finished

    def close(self) -> None:
        """Let go of the pinned view; a scan under way is given up."""
        if self._digest is not None:
            self._digest.close()
            self._digest = None
