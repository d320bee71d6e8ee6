"""`ping`, and the arguments that may be a timedelta or a Path."""

from __future__ import annotations

import inspect
import re
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest

import vaultdb.client
from tests.certificates import made_certificates
from tests.documentation.pages import programs
from vaultdb import Client
from vaultdb.client import Bounded, Key
from vaultdb.errors import BadRequest, Unavailable
from vaultdb.testing import MemoryNode

HOUR = timedelta(hours=1)


def test_ping_returns_true_or_raises(any_client: Any, memory_node: MemoryNode) -> None:
    assert any_client.ping() is True
    any_client._calls.timeout_s = 0.1
    with memory_node.unavailable(), pytest.raises(Unavailable):
        any_client.ping()


def test_a_timedelta_is_that_many_seconds(any_client: Any, memory_node: MemoryNode) -> None:
    client = any_client
    client.put("k/put", b"", ttl_s=HOUR)
    client.put_many({"k/many": b""}, ttl_s=HOUR)
    client.txn(then=Key("k/txn").put(b"", ttl_s=HOUR))
    client.transact(lambda tx: tx.put("k/transact", b"", ttl_s=HOUR))
    client.append("k/tape/", b"", ttl_s=HOUR)
    with client.batch() as batch:
        batch.put("k/batch", b"", ttl_s=HOUR)
    with client.feed(ttl_s=HOUR, max_delay_s=HOUR) as feed:
        feed.put("k/feed", b"")
        feed.flush(timeout_s=HOUR)
    with client.consume("k/tape/", "desk", ttl_s=HOUR, wait_s=HOUR) as consumer:
        assert consumer.poll(wait_s=HOUR)
    with client.lock("a", ttl_s=HOUR, wait_s=HOUR) as lock, client.lease(HOUR) as lease:
        assert lock.ttl_s == lease.ttl_s == 3_600
    client.set_retention("r/", age_s=HOUR)
    assert client.retention()[0].age_s == 3_600
    assert client.get("k/put", read=Bounded(HOUR)) == b""
    assert client.using(timeout_s=HOUR)._calls.timeout_s == 3_600
    memory_node.advance(timedelta(minutes=59))
    assert len(client.snapshot("k/").values) == 7
    memory_node.advance(timedelta(minutes=2))
    assert not client.snapshot("k/").values
    with pytest.raises(BadRequest, match="positive"):
        client.put("k", b"", ttl_s=-HOUR)


def test_mirrors_and_releases_take_a_timedelta(memory_node: MemoryNode) -> None:
    with Client(memory_node.address) as client, client.mirror(max_staleness_s=HOUR) as mirror:
        with client.lock("a", ttl_s=HOUR) as lock:
            lock.release(HOUR)
        mirror.wait(client.put("k", b""), timeout_s=HOUR)
        assert dict(mirror) == {"k": b""}


def test_every_duration_is_annotated_as_one() -> None:
    for kind in filter(inspect.isclass, (getattr(vaultdb.client, name) for name in vaultdb.client.__all__)):
        for name, method in inspect.getmembers(kind, inspect.isfunction):
            if not name.startswith("_") or (kind, name) == (Client, "__init__"):
                durations = [text for argument, text in method.__annotations__.items() if argument.endswith("_s")]
                assert all(text.startswith("Duration") for text in durations), method


def test_files_may_be_paths(any_client: Any, tmp_path: Path) -> None:
    files = {name: Path(path.format(name="client")) for name, path in made_certificates(tmp_path).items()}
    both = tmp_path / "both.pem"
    both.write_text(files["cert_file"].read_text() + files["key_file"].read_text())
    for cert in (both, (files["cert_file"], files["key_file"])):
        assert Client("127.0.0.1:1", cacert=files["ca_file"], cert=cert)._transport._trust.context()
    any_client.put("k", "é".encode())
    assert any_client.changes().write_csv(tmp_path / "changes.csv") == 1
    assert "é" in (tmp_path / "changes.csv").read_text(encoding="utf-8")


def test_recipes_need_no_checkout() -> None:
    assert not any(re.search(r"(from|import) examples", one.text) for one in programs("docs/developing/recipes.md"))
