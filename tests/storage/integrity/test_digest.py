"""The state hash is equal for equal states, and differs for all others."""

from __future__ import annotations

import hashlib
from pathlib import Path

from tests.storage.databases import open_engine
from vaultdb.kv.machine import AppliedPosition, Changes
from vaultdb.storage.db.engine import Engine
from vaultdb.storage.integrity.digest import DigestQueue, StateDigest
from vaultdb.wire import ipc


def digest_of(engine: Engine) -> str:
    digest = StateDigest(engine)
    while not digest.advance():
        pass
    return digest.hexdigest()


def fresh(path: Path, changes: Changes, revision: int = 1) -> str:
    engine = open_engine(path)
    engine.write(changes, AppliedPosition(1, revision, 0))
    digest = digest_of(engine)
    engine.close()
    return digest


def test_the_hash_is_what_its_specification_says(tmp_path: Path) -> None:
    stored = (5).to_bytes(8, "big") + b"value"
    expected = hashlib.blake2b(digest_size=32)
    expected.update((4).to_bytes(4, "big") + len(stored).to_bytes(4, "big") + b"\x01key" + stored)
    expected.update((9).to_bytes(8, "big"))
    assert fresh(tmp_path / "db", {b"key": (b"value", 5)}, revision=9) == expected.hexdigest()


def test_any_difference_changes_the_digest(tmp_path: Path) -> None:
    base: Changes = {b"a": (b"1", 1), b"bc": (b"2", 1)}
    others: list[tuple[Changes, int]] = [
        (base, 1),
        (base, 2),
        ({}, 1),
        (base | {b"d": (b"", 1)}, 1),
        (base | {b"a": (b"9", 1)}, 1),
        (base | {b"a": (b"1", 2)}, 1),
        ({b"a": (b"1", 1), b"b": (b"c2", 1)}, 1),
        ({b"a": (b"1", 1), b"bc2": (b"", 1)}, 1),
    ]
    digests = [fresh(tmp_path / str(number), *other) for number, other in enumerate(others)]
    assert len(set(digests)) == len(others)


def test_the_digest_does_not_depend_on_how_the_state_was_reached(tmp_path: Path) -> None:
    """Replicas group entries differently and flush at different times."""
    straight = fresh(tmp_path / "straight", {b"%d" % number: (b"v", number) for number in range(3_000)}, 3_000)
    engine = open_engine(tmp_path / "winding")
    for number in range(3_000):
        changes: Changes = {b"%d" % number: (b"v", number), b"gone": (b"x", number)}
        engine.write(changes, AppliedPosition(number + 1, number, 5))
    engine.flush()
    engine.write({b"gone": None}, AppliedPosition(4_000, 3_000, 0))
    assert digest_of(engine) == straight
    engine.close()


def test_a_digest_reflects_the_state_at_its_start(tmp_path: Path) -> None:
    """A digest takes many loop iterations, with writes in between.

    Planted bug: every slice uses a new iterator, so the hash describes a state that never existed.
    """
    engine = open_engine(tmp_path / "db")
    engine.write({b"%05d" % number: (b"v", 1) for number in range(5_000)}, AppliedPosition(1, 1, 0))
    before = digest_of(engine)
    digest = StateDigest(engine)
    revision = 1
    while not digest.advance():
        revision += 1
        engine.write({b"00000": (b"w", revision), b"99999": (b"w", revision)}, AppliedPosition(revision, revision, 0))
    assert revision > 2, "it took several slices"
    assert (digest.hexdigest(), digest.position, digest.keys) == (before, AppliedPosition(1, 1, 0), 5_000)
    assert digest_of(engine) != before
    engine.close()


def test_requests_before_a_scan_share_its_result_and_later_ones_get_the_next(tmp_path: Path) -> None:
    engine = open_engine(tmp_path / "db")
    engine.write({b"%05d" % number: (b"v", 1) for number in range(5_000)}, AppliedPosition(1, 1, 0))
    replies = []
    queue = DigestQueue(engine, replies.append)
    assert not queue.busy
    first, second, late = (ipc.Digest(1, batch) for batch in range(3))
    queue.add(first)
    queue.add(second)
    queue.advance(0)
    engine.write({b"later": (b"v", 2)}, AppliedPosition(2, 2, 0))
    queue.add(late)
    while queue.busy:
        queue.advance(0)
    assert [(reply.batch, reply.keys) for reply in replies] == [(0, 5_000), (1, 5_000), (2, 5_001)]
    engine.close()


def test_too_many_digest_requests_are_refused(tmp_path: Path) -> None:
    engine = open_engine(tmp_path / "db")
    queue = DigestQueue(engine, lambda *_: None)
    assert [queue.add(ipc.Digest(1, batch)) for batch in range(17)] == [True] * 16 + [False]
    queue.close()
    engine.close()
