"""Records and reads the data of a release: the directories of three nodes, a backup, and their expected contents.

stopped.tar.xz    data directories after a clean stop
killed.tar.xz     the same after more writes and kill -9 of every process, before RocksDB had flushed them
backup.tar.xz     the output of the backup command
identity.json     the identity file of a node that joined a cluster
expected.json     the keys with their values in hex (those in `late` exist only in killed.tar.xz), the state hash
                  without the late keys, a write with an idempotency key and its response, and all format versions
"""

from __future__ import annotations

import base64
import http.client
import json
import shutil
import tarfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from urllib.parse import quote

from bench.harness.cluster import HttpReply, LocalCluster, wait_until
from tests.patient import PatientCluster
from tests.processes import PATIENCE_S
from tests.released import formats
from tests.released.documents import Document
from tests.released.releases import EXPECTED, read
from vaultdb import __version__
from vaultdb.cluster.joining import JoinedIdentity
from vaultdb.config import NodeAddress
from vaultdb.errors import Unavailable
from vaultdb.versions import NEWEST

NODES = 3
IDENTITY = "identity.json"
_UNFLUSHED = {"storage.flush_interval_ms": "3600000"}
_IDEMPOTENT_WRITE = {"key": "released-once", "method": "PUT", "path": "/key/once", "body": "1"}
_HUMAN_READABLE = {"cluster.toml", "launcher.log", "monitor.log", *(f"node{node}.log" for node in range(NODES))}
_ROCKSDB_LOG = "LOG"
_MONITOR_JOURNAL = "history.sqlite-"  # The advice in its findings contains paths of the recording machine.
_DAY_MS = 86_400_000


# Reading a recording.


def expected(release: Path) -> Document:
    found: Document = read(release, EXPECTED)
    return found


def unpack(release: Path, state: str, directory: Path) -> Path:
    """Extract the archive named `state` into `directory`, and return the path of the extracted directory."""
    with tarfile.open(release / f"{state}.tar.xz") as tar:
        extract(tar, directory)
    return directory / state


def extract(tar: tarfile.TarFile, directory: Path) -> None:
    """Extract the archive, preserving file modes. Python has extraction filters only since 3.11.4."""
    tar.extraction_filter = getattr(tarfile, "tar_filter", lambda member, _path: member)
    tar.extractall(directory)


@contextmanager
def running_on(data: Path | None = None, settings: dict[str, str] | None = None) -> Iterator[LocalCluster]:
    """Run three nodes of the current program on the directory `data`, which is deleted afterwards."""
    with PatientCluster(NODES, directory=data, settings=settings) as cluster:
        yield cluster


def upgrade(cluster: LocalCluster) -> None:
    """Switch to the newest formats, once the leader has heard from all nodes, and wait until every node knows it."""

    def is_known() -> bool:
        replies = [cluster.request(node, "GET", "/cluster/version") for node in range(cluster.nodes)]
        return all(reply.json.get("in_use") == NEWEST._asdict() for reply in replies)

    wait_until(lambda: cluster.launch("cluster", "upgrade"), "the upgrade is accepted", poll_ms=500)
    wait_until(is_known, "all nodes use the newest formats")


def everything(cluster: LocalCluster, node: int) -> dict[str, str]:
    """Return every key that `node` has, with its value in hex."""
    connection = http.client.HTTPConnection("127.0.0.1", cluster.base_port + node, timeout=PATIENCE_S)
    try:
        connection.request("GET", "/keys", headers={"Accept": "application/x-ndjson"})
        _, *rows, last = [json.loads(line) for line in connection.getresponse()]
    finally:
        connection.close()
    assert last["count"] == len(rows)
    return {row["key"]: _value(row).hex() for row in rows}


def _value(row: Document) -> bytes:
    return base64.b64decode(row["value_base64"]) if "value_base64" in row else str(row["value"]).encode()


def write_once(cluster: LocalCluster, node: int, write: Document) -> HttpReply:
    """Send the write with an idempotency key that is recorded in expected.json."""
    headers = {"Idempotency-Key": write["key"]}
    return cluster.request(node, write["method"], write["path"], write["body"].encode(), headers)


# Recording a release.


def record(release: Path) -> None:
    """Write the three archives and expected.json to the folder `release`."""
    with running_on(settings=_UNFLUSHED) as cluster:
        keys, answer = _written(cluster)
        digest = cluster.digests()
        cluster.launch("backup", str(cluster.directory / "backup"))
        pack(cluster.directory / "backup", release / "backup.tar.xz", "backup")
        shutil.rmtree(cluster.directory / "backup")
        cluster.stop()
        pack(cluster.directory, release / "stopped.tar.xz", "stopped")
        cluster.start()
        late = {f"late/{number}": f"late{number}" for number in range(100)}
        for key, value in late.items():
            _done(cluster.put(0, key, value))
        for node in range(NODES):
            cluster.kill(node)
        pack(cluster.directory, release / "killed.tar.xz", "killed")
    document = {
        "version": __version__,
        "formats": formats.versions(),
        "digest": digest,
        "idempotency_key": _IDEMPOTENT_WRITE | {"answer": answer},
        "keys": {key: value.hex() for key, value in keys.items()},
        "late": {key: value.encode().hex() for key, value in late.items()},
    }
    (release / EXPECTED).write_text(json.dumps(document, indent=1, ensure_ascii=False) + "\n", encoding="utf-8")


def record_identity(release: Path) -> None:
    me, other = (NodeAddress(id, f"node{id}", "127.0.0.1", 11000 + id, 12000 + id, 13000 + id) for id in (5, 0))
    JoinedIdentity("local", "0123456789abcdef0123456789abcdef", me, (other, me)).write(release / IDENTITY)


def _written(cluster: LocalCluster) -> tuple[dict[str, bytes], Any]:
    """Write keys and values of every kind. Return them, and the response to the write with an idempotency key."""
    keys = {f"px/2026/{day:04}": f"{day * 7}.{day % 100:02}".encode() for day in range(300)}
    keys |= {"ключ/日本": "при".encode(), "emoji/📈": b"up", "empty": b"", "a//b/": b"slashes", "sp ace+%": b"percent"}
    keys |= {"bin\x01/\x7f": bytes(range(256)), "big": b"0123456789abcdef" * 4_096}
    for key, value in keys.items():
        _done(cluster.request(len(value) % NODES, "PUT", f"/key/{quote(key)}", value))
    _done(cluster.request(0, "PUT", "/key/gone", b"deleted"))
    _done(cluster.request(1, "DELETE", "/key/gone"))
    _done(_posted(cluster, "/key", {"many/1": "one", "many/2": "two"}))
    _done(_posted(cluster, "/key/pos/AAPL/increment", {"by": 120}))
    _done(cluster.request(2, "PUT", f"/key/ttl/long?ttl_ms={3_650 * _DAY_MS}", b"years"))
    lease = _posted(cluster, "/lease", {"ttl_ms": 3_650 * _DAY_MS}).json["lease"]
    _done(cluster.request(0, "PUT", f"/key/lease/key?lease={lease}", b"held"))
    _done(_posted(cluster, "/txn", {"then": [{"put": "txn/done", "value": "yes"}]}))
    answer = _done(write_once(cluster, 0, _IDEMPOTENT_WRITE)).json
    more = {"many/1": b"one", "many/2": b"two", "pos/AAPL": b"120", "ttl/long": b"years", "lease/key": b"held"}
    return keys | more | {"txn/done": b"yes", "once": b"1"}, answer


def _posted(cluster: LocalCluster, path: str, document: Document) -> HttpReply:
    return cluster.request(0, "POST", path, json.dumps(document).encode())


def _done(reply: HttpReply) -> HttpReply:
    if reply.status != 200:
        raise Unavailable(f"a write was answered {reply.status}: {reply.body.decode(errors='replace')}")
    return reply


def pack(directory: Path, archive: Path, name: str) -> None:
    with tarfile.open(archive, "w:xz") as tar:
        for path in (directory, *sorted(directory.rglob("*"))):
            if path.name not in _HUMAN_READABLE and not path.name.startswith((_ROCKSDB_LOG, _MONITOR_JOURNAL)):
                tar.add(path, Path(name) / path.relative_to(directory), recursive=False)
