"""Idempotency keys identify a retry, also across an upgrade to the next release."""

from __future__ import annotations

import hashlib

from vaultdb.api.model.idempotency import IdempotencyKey
from vaultdb.kv import commands
from vaultdb.wire.codec import pack


def test_a_range_without_an_end_has_the_fingerprint_of_the_first_release() -> None:
    """A command that is sent before an upgrade may be retried after it. Planted bug: the fingerprint differs, so the
    retry gets 422.
    """
    released = hashlib.blake2b(pack([5, b"a", b"", 10_000]), digest_size=16).digest()
    assert IdempotencyKey(key=b"k").encode(commands.delete_range(b"a", b"", 10_000)) == [0, b"k", released]
