"""Watches, mirrors and consumers notice that another cluster has taken the place of theirs."""

from __future__ import annotations

from collections.abc import Callable, Iterator

import pytest

from tests.processes import PATIENCE_S, wait_until
from vaultdb import Client
from vaultdb.client import TEXT
from vaultdb.client._core.reading.freshness import FreshnessProofs
from vaultdb.client._transport import in_memory
from vaultdb.errors import Compacted, Lost
from vaultdb.testing import MemoryNode

Replacing = tuple[Client[str], Callable[[], None]]


@pytest.fixture(params=[1, 3, 9], ids=["lower revision", "same revision", "higher revision"])
def replacing(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[Replacing]:
    """A client of a node with three entries, and a function that puts a node with other entries at its address."""
    with MemoryNode() as old, MemoryNode() as new:
        for node, value, count in ((old, "old", 3), (new, "new", request.param)):
            with Client(node.address, codec=TEXT) as writer:
                for _ in range(count):
                    writer.append("t/", value)

        def replace() -> None:
            old.close()
            monkeypatch.setitem(in_memory.nodes, old.address, in_memory.nodes[new.address])

        with Client(old.address, codec=TEXT) as client:
            yield client, replace
        monkeypatch.undo()


def test_a_watch_ends_and_names_a_revision_of_the_new_cluster(replacing: Replacing) -> None:
    client, replace = replacing
    with client.watch("t/") as watch:
        replace()
        revision = client.put("t/later", "")
        with pytest.raises(Compacted, match="replaced") as caught:
            next(watch)
    assert caught.value.about["oldest_revision"] == revision + 1


def test_a_mirror_reloads_and_follows_the_new_cluster(replacing: Replacing) -> None:
    client, replace = replacing
    with client.mirror("t/") as mirror:
        replace()
        wait_until(lambda: set(mirror.values()) == {"new"}, "the mirror has reloaded")
        mirror.wait(client.put("t/later", ""), timeout_s=PATIENCE_S)
        assert dict(mirror) == {entry.key: entry.value for entry in client.scan("t/")}


@pytest.mark.parametrize("is_scanning", [False, True])
def test_a_consumer_does_not_skip_entries_whose_numbers_it_has_seen(
    replacing: Replacing, monkeypatch: pytest.MonkeyPatch, is_scanning: bool
) -> None:
    monkeypatch.setattr("vaultdb.client._core.reading.tapes._SCAN_KEYS", 1 if is_scanning else 10)
    client, replace = replacing
    with client.consume("t/", "router", ttl_s=3_600) as consumer:
        assert len(consumer.poll()) == (1 if is_scanning else 3)
        replace()
        for _ in range(2):
            with pytest.raises(Lost, match="replaced"):
                consumer.poll(wait_s=PATIENCE_S)
        with pytest.raises(Lost, match="replaced"):
            consumer.commit()


def test_a_token_with_one_connection_can_still_watch() -> None:
    with MemoryNode() as node, Client(node.address) as writer, Client(node.address, token=node.token("one")) as client:
        node.limit("one", connections=1)
        with client.watch("t/") as watch:
            assert writer.put("t/a", b"") == next(watch).revision


def test_a_revision_of_another_cluster_does_not_prove_freshness() -> None:
    proofs = FreshnessProofs(lambda: 0)
    proofs.add(10, 7, "old")
    proofs.add(20, 5, "new")
    assert (proofs.fresh_ns(7, "old"), proofs.fresh_ns(7, "new")) == (10, 20)
