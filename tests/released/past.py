"""Records the history that a program version has stored: authors of changes, retention rules and purges.

A recording is a folder named after a release or, if there is none yet, after the newest format of its data. It has two
files:

    past.tar.xz    data directories of three nodes that were killed, so that the newest writes are only in their logs
    past.json      the formats in use, the retention rules, and the nodes' responses to history queries
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

from bench.harness.cluster import LocalCluster
from tests.processes import wait_until
from tests.released import state
from tests.released.documents import Document, text_of
from tests.released.releases import PAST, folders_with
from vaultdb.files.redis_client import RedisAddress, RedisClient
from vaultdb.net import tokens

FOLDERS = folders_with(PAST)
KEYS = ("limits/a", "limits/b", "limits/renewed", "limits/purged", "locks/eod", "locks/leased")
_COMPACTED = 410
SETTINGS = {"storage.history_revisions": "20", "storage.flush_interval_ms": "100"}
"""The event history is so short that old values can come only from the retention rules."""


def answers(cluster: LocalCluster, last: int) -> Document:
    """Query the history up to revision `last`, and return the responses on which all nodes agree."""
    first, *others = [_answers_of(cluster, node, last) for node in range(state.NODES)]
    return {target: result for target, result in first.items() if all(other.get(target) == result for other in others)}


def _answers_of(cluster: LocalCluster, node: int, last: int) -> Document:
    result: Document = {}
    revisions = range(1, last)
    for key in KEYS:
        for target in (f"/history?key={key}&revision={last}", *(f"/key/{key}?revision={at}" for at in revisions)):
            reply = cluster.request(node, "GET", target)
            if reply.status != _COMPACTED:
                result[target] = reply.json.get("changes", reply.json.get(key))
                if reply.json.get("purges"):
                    result[f"purges of {key}"] = reply.json["purges"]
    return result


def wait_for_rules(cluster: LocalCluster, nodes: range) -> None:
    """Wait until the retention rules are complete on these nodes, which means that existing values have been copied."""

    def are_complete() -> bool:
        kept = [cluster.full_status(node)["storage"].get("retention", {}) for node in nodes]
        return not any(one.get("rules_incomplete") for one in kept)

    cluster.digests(among=nodes)
    wait_until(are_complete, "the present values are copied")


def record(release: Path) -> None:
    """Write past.tar.xz and past.json to the folder `release`."""
    root = tokens.generate()
    security = {"security.tokens": "true", "security.root_token_sha256": tokens.digest_of(root)}
    cluster = _TokenCluster(root, settings=security | SETTINGS)
    with cluster:
        _write(cluster)
        last = cluster.digests()["revision"]
        document = {
            "in_use": cluster.request(0, "GET", "/cluster/version").json["in_use"],
            "rules": cluster.request(0, "GET", "/retention").json.get("rules", []),
            "revision": last,
            "answers": answers(cluster, last),
        }
        for node in range(state.NODES):
            cluster.kill(node)
        (cluster.directory / _TOKEN_FILE).unlink()
        state.pack(cluster.directory, release / "past.tar.xz", "past")
    (release / PAST).write_text(text_of(document) + "\n", encoding="utf-8")


_TOKEN_FILE = "root.token"


class _TokenCluster(LocalCluster):
    def __init__(self, root: str, settings: dict[str, str]) -> None:
        super().__init__(state.NODES, settings=settings)
        self.root = root
        file = self.directory / _TOKEN_FILE
        with tokens.new_file(file) as kept:
            kept.write(root)
        self._settings += ["--set", f"security.token_file={file}"]

    def login(self) -> dict[str, str]:
        return tokens.headers(self.root)


def _write(cluster: _TokenCluster) -> None:
    logins = {}
    for name in ("ada", "desk7"):
        rights = json.dumps({"name": name, "read": [""], "write": [""], "purge": ["limits/"]}).encode()
        logins[name] = tokens.headers(cluster.request(0, "POST", "/auth/tokens", rights).json["token"])

    def send(name: str, method: str, target: str, body: bytes = b"") -> Any:
        reply = cluster.request(len(target) % state.NODES, method, target, body, logins.get(name))
        assert reply.status in (200, 201, 404, 405), reply  # older releases lack some routes
        return reply.json

    send("ada", "PUT", "/key/limits/a", b"before the rule")
    send("", "PUT", "/retention?prefix=limits/")
    send("", "PUT", "/retention?prefix=locks/&count=100&age_ms=300000000000")
    wait_for_rules(cluster, range(state.NODES))
    send("ada", "PUT", "/key/limits/a", b"500")
    send("desk7", "POST", "/key", b'{"limits/a": "900", "limits/b": "1"}')
    send("ada", "DELETE", "/key/limits/b")
    for value in (b"1", b"2", b"3"):
        send("ada", "PUT", "/key/locks/eod", value)
    send("desk7", "PUT", "/key/locks/eod?ttl_ms=100", b"AAPL")
    wait_until(lambda: cluster.get(0, "locks/eod") is None, "the key expires")
    for price in range(30):
        send("", "PUT", "/key/prices/a", b"%d" % price)
    send("ada", "PUT", "/key/limits/renewed?ttl_ms=600000", b"lives")
    with RedisClient(RedisAddress("127.0.0.1", cluster.ports(0)["native"], password=cluster.root)) as client:
        assert client.execute("PEXPIRE", "limits/renewed", 300_000_000_000) == 1
    lease = send("ada", "POST", "/lease", b'{"ttl_ms": 600000}')["lease"]
    send("ada", "PUT", f"/key/locks/leased?lease={lease}", b"held")
    send("desk7", "DELETE", f"/lease/{lease}")
    for value in (b"hunter2", b"right"):
        send("ada", "PUT", "/key/limits/purged", value)
    send("ada", "DELETE", "/history?key=limits/purged")
    below_limit = {"key": "limits/a", "number": "1000.5", "relation": "<"}
    send("desk7", "POST", "/txn", json.dumps({"compare": [below_limit], "then": [{"increment": "limits/b"}]}).encode())
    send("desk7", "PUT", "/key/limits/b", b"2")
    unchanged = {"prefix": "limits/a", "count": 1, "unchanged_since": cluster.digests()["revision"]}
    exact = {
        "compare": [unchanged, below_limit | {"relation": "<="}],
        "then": [{"increment": "limits/b", "by": "0.50"}],
    }
    assert send("desk7", "POST", "/txn", json.dumps(exact).encode())["succeeded"]
