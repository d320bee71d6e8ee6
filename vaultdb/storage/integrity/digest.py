"""The state hash, which is equal on two replicas exactly if they hold the same state at the same revision.

    blake2b-256 over, for every key of the kinds 0x01 to 0x03 (db/layout.py) in byte order,
        key length (4 bytes) · stored length (4 bytes) · key (its kind first) · stored bytes
    and at the end the revision of the state (8 bytes).

All numbers are big-endian. The state machine's bookkeeping is hashed like data, so differences in sessions, leases and
deadlines show too. The history is not part of the state.
"""

from __future__ import annotations

import hashlib
import struct
from bisect import bisect_left

from vaultdb import limits
from vaultdb.kv.machine import AppliedPosition
from vaultdb.storage.db.engine import Engine
from vaultdb.storage.db.layout import DATA
from vaultdb.wire import ipc

_LENGTHS = struct.Struct(">II")
_REVISION = struct.Struct(">Q")
_DIGEST_BYTES = 32
_KEYS_END = DATA + limits.KEYS_END
_REQUESTS_WAITING_MAX = 16


class StateDigest:
    """Hashes a snapshot of the state a few keys at a time, while writes continue. Close it before the engine."""

    def __init__(self, engine: Engine) -> None:
        self.position: AppliedPosition = engine.position()
        self.keys = 0
        """The number of client keys hashed so far."""
        self._hash = hashlib.blake2b(digest_size=_DIGEST_BYTES)
        self._scan = engine.scan_state()

    def advance(self) -> bool:
        """Hash the next few keys, and return whether the hash is complete. Raise CorruptData if one cannot be read."""
        rows = self._scan.take(limits.STEP_ROWS, limits.STEP_BYTES)
        if not rows:
            self._hash.update(_REVISION.pack(self.position.revision))
            self.close()
            return True
        parts: list[bytes] = []
        for key, stored in rows:
            parts += (_LENGTHS.pack(len(key), len(stored)), key, stored)
        self._hash.update(b"".join(parts))
        self.keys += bisect_left(rows, (_KEYS_END,))
        return False

    def hexdigest(self) -> str:
        """Return the hash. It is valid only after `advance` has returned True."""
        return self._hash.hexdigest()

    def close(self) -> None:
        """Release the snapshot of the database."""
        self._scan.close()


class DigestQueue:
    """Computes one state hash at a time. All requests that arrived before it started share its result."""

    def __init__(self, engine: Engine, reply: ipc.Send) -> None:
        self._engine = engine
        self._reply = reply
        self._waiting: list[ipc.Digest] = []
        self._served: list[ipc.Digest] = []
        self._digest: StateDigest | None = None

    @property
    def busy(self) -> bool:
        return self._digest is not None or bool(self._waiting)

    def add(self, request: ipc.Digest) -> bool:
        """Queue a request. Return False, and drop it, if too many are waiting."""
        if len(self._waiting) >= _REQUESTS_WAITING_MAX:
            return False
        self._waiting.append(request)
        return True

    def advance(self, _now_ns: int) -> None:
        """Hash the next few keys, and answer the requests once the hash is complete. `busy` must be true."""
        if self._digest is None:
            self._digest = StateDigest(self._engine)
            self._served, self._waiting = self._waiting, []
        if self._digest.advance():
            digest, self._digest = self._digest, None
            result = (digest.position.applied_index, digest.position.revision, digest.keys, digest.hexdigest())
            for request in self._served:
                self._reply(ipc.DigestReply(request.instance_id, request.batch, *result))

    def close(self) -> None:
        """Abandon the hash in progress, and release its snapshot of the database."""
        if self._digest is not None:
            self._digest.close()
            self._digest = None
