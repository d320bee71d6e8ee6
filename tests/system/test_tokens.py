"""Tests on a real node of the rights required by every HTTP route and every Redis command.

A new route or command needs an entry in ROUTES or FAST, or the first test fails.
"""

from __future__ import annotations

import contextlib
import hashlib
import http.client
import json
import shlex
from collections.abc import Iterator
from itertools import count
from pathlib import Path
from typing import Any, NamedTuple

import hiredis
import pytest

from bench.harness.cluster import HttpReply, LocalCluster
from tests.api.described import ARCHIVER_REPORT
from tests.documentation.answers import is_shown
from tests.documentation.pages import blocks, commands
from tests.monitor.browser import WatchedPage
from tests.patient import PatientCluster
from tests.processes import PATIENCE_S, wait_until
from vaultdb import Client
from vaultdb.api.http.access import ANY_TOKEN, KEYS, PUBLIC, WRITE
from vaultdb.api.http.app import default_app
from vaultdb.api.resp.commands import COMMANDS
from vaultdb.errors import Forbidden, Unknown
from vaultdb.files.redis_client import RedisAddress, RedisClient
from vaultdb.net import tokens

pytestmark = pytest.mark.system

ROOT_TOKEN = tokens.generate()
ALL_KEYS = "all keys"

LACKING = {KEYS: "other", WRITE: "reader", ALL_KEYS: "desk"}
"""Maps a right to a token that has many other rights but lacks this one. For cluster rights, see `names_of`."""
HAVING = {ANY_TOKEN: "reader", KEYS: "desk", WRITE: "desk", ALL_KEYS: "root"}


class Line(NamedTuple):
    right: str
    target: str
    body: bytes = b""


_TXN = {"compare": [{"key": "own/a", "exists": True}], "then": [{"get": "own/a"}], "else": [{"delete": "own/a"}]}
_BATCH = {"operations": [{"put": "own/a", "value": "1"}]}
_TOKEN = {"name": "made", "may": ["tokens"]}
ROUTES = {
    "GET /": Line(PUBLIC, "/"),
    "GET /openapi.json": Line(PUBLIC, "/openapi.json"),
    "GET /docs": Line(PUBLIC, "/docs"),
    "POST /key": Line(KEYS, "/key", b'{"own/a": "1"}'),
    "GET /key/<key>": Line(KEYS, "/key/own/a"),
    "PUT /key/<key>": Line(KEYS, "/key/own/a", b"1"),
    "DELETE /key/<key>": Line(KEYS, "/key/own/a"),
    "POST /key/<key>/increment": Line(KEYS, "/key/own/n/increment"),
    "POST /append": Line(KEYS, "/append?prefix=own/t/", b"1"),
    "GET /keys": Line(KEYS, "/keys?prefix=own/"),
    "DELETE /keys": Line(KEYS, "/keys?prefix=own/"),
    "GET /watch": Line(KEYS, "/watch?prefix=own/"),
    "GET /history": Line(KEYS, "/history?key=own/a"),
    "DELETE /history": Line("members", "/history?key=own/a"),
    "GET /diff": Line(KEYS, "/diff?prefix=own/&from_revision=0"),
    "GET /retention": Line("members", "/retention"),
    "PUT /retention": Line("members", "/retention?prefix=own/&count=5"),
    "DELETE /retention": Line("members", "/retention?prefix=own/"),
    "GET /elements": Line(KEYS, "/elements?key=own/none"),
    "GET /usage": Line(KEYS, "/usage?prefix=own/"),
    "GET /disk": Line("metrics", "/disk"),
    "POST /compact": Line("members", "/compact"),
    "GET /compact": Line("members", "/compact"),
    "POST /txn": Line(KEYS, "/txn", json.dumps(_TXN).encode()),
    "POST /batch": Line(KEYS, "/batch", json.dumps(_BATCH).encode()),
    "POST /lease": Line(WRITE, "/lease", b'{"ttl_ms": 60000}'),
    "DELETE /lease/<id>": Line(WRITE, "/lease/1"),
    "POST /lease/<id>/keepalive": Line(WRITE, "/lease/1/keepalive"),
    "POST /session": Line(WRITE, "/session", b'{"ttl_ms": 60000}'),
    "DELETE /session/<id>": Line(WRITE, "/session/01"),
    "POST /session/<id>/keepalive": Line(WRITE, "/session/01/keepalive"),
    "GET /status": Line("metrics", "/status"),
    "GET /metrics": Line("metrics", "/metrics"),
    "GET /load": Line("metrics", "/load"),
    "GET /digest": Line("metrics", "/digest"),
    "GET /cluster/members": Line(ANY_TOKEN, "/cluster/members"),
    "POST /cluster/members": Line("members", "/cluster/members", b'{"change": "promote", "id": 9}'),
    "DELETE /cluster/members/<id>": Line("members", "/cluster/members/9"),
    "POST /cluster/leader": Line("members", "/cluster/leader"),
    "PUT /log-level": Line("members", "/log-level", b'{"level": "info"}'),
    "GET /cluster/health": Line("metrics", "/cluster/health"),
    "GET /cluster/version": Line(ANY_TOKEN, "/cluster/version"),
    "POST /cluster/version": Line("members", "/cluster/version"),
    "POST /cluster/backup": Line("backup", "/cluster/backup"),
    "GET /cluster/log": Line("archive", "/cluster/log"),
    "PUT /cluster/archiver": Line("archive", "/cluster/archiver?owner=a&timeline=b"),
    "DELETE /cluster/archiver": Line("archive", "/cluster/archiver?owner=a"),
    "PUT /cluster/archiver/report": Line("archive", "/cluster/archiver/report", json.dumps(ARCHIVER_REPORT).encode()),
    "GET /auth/tokens": Line("tokens", "/auth/tokens"),
    "POST /auth/tokens": Line("tokens", "/auth/tokens", json.dumps(_TOKEN).encode()),
    "POST /auth/tokens/<name>/limits": Line("tokens", "/auth/tokens/made/limits", b'{"writes": 100}'),
    "DELETE /auth/tokens/<name>": Line("tokens", "/auth/tokens/made"),
    "GET /auth/roles": Line("tokens", "/auth/roles"),
    "PUT /auth/roles/<name>": Line("tokens", "/auth/roles/made", b'{"may": ["tokens"]}'),
    "POST /auth/roles/<name>/limits": Line("tokens", "/auth/roles/made/limits", b'{"writes": 100}'),
    "DELETE /auth/roles/<name>": Line("tokens", "/auth/roles/made"),
    "GET /auth/self": Line(ANY_TOKEN, "/auth/self"),
    "GET /health/live": Line(PUBLIC, "/health/live"),
    "GET /health/rejoined": Line(PUBLIC, "/health/rejoined"),
    "GET /health/ready": Line(PUBLIC, "/health/ready"),
}

_SCRIPT = "return(redis.call('get',KEYS[1]))"
_SCRIPT_SHA1 = hashlib.sha1(_SCRIPT.encode()).hexdigest()
_COLLECTION_COMMANDS = [
    f"{name} {arguments}"
    for names, arguments in {
        "LPOP RPOP LLEN": "own/l", "LPUSH RPUSH LPUSHX RPUSHX LINDEX LPOS": "own/l 0", "BLPOP BRPOP": "own/l 0.01",
        "LRANGE LSET LREM LTRIM": "own/l 0 1", "LINSERT": "own/l AFTER 0 1", "LMPOP": "1 own/l LEFT",
        "BLMPOP": "0.01 1 own/l LEFT", "LMOVE": "own/l own/k LEFT LEFT", "BLMOVE": "own/l own/k LEFT LEFT 0.01",
        "RPOPLPUSH": "own/l own/k", "BRPOPLPUSH": "own/l own/k 0.01",
        "SPOP SRANDMEMBER SCARD SMEMBERS SUNION SINTER SDIFF": "own/s", "SMOVE": "own/s own/r 0",
        "SADD SREM SISMEMBER SMISMEMBER SSCAN": "own/s 0", "SUNIONSTORE SINTERSTORE SDIFFSTORE": "own/r own/s",
        "SINTERCARD ZINTERCARD ZUNION ZINTER ZDIFF": "1 own/s", "ZUNIONSTORE ZINTERSTORE ZDIFFSTORE": "own/z 1 own/s",
        "ZCARD ZPOPMIN ZPOPMAX ZRANDMEMBER": "own/z", "ZREM ZSCORE ZMSCORE ZRANK ZREVRANK ZSCAN": "own/z 0",
        "ZADD ZINCRBY ZRANGE ZREVRANGE ZRANGEBYSCORE ZREVRANGEBYSCORE ZCOUNT": "own/z 0 1",
        "ZREMRANGEBYRANK ZREMRANGEBYSCORE": "own/z 0 1", "ZRANGESTORE": "own/y own/z 0 1",
        "ZRANGEBYLEX ZREVRANGEBYLEX ZLEXCOUNT ZREMRANGEBYLEX": "own/z - +", "BZPOPMIN BZPOPMAX": "own/z 0.01",
        "ZMPOP": "1 own/z MIN", "BZMPOP": "0.01 1 own/z MIN",
        "XADD": "own/x * a 1", "XTRIM": "own/x MAXLEN 1", "XDEL XSETID": "own/x 1", "XLEN": "own/x",
        "XRANGE XREVRANGE": "own/x - +", "XREAD": "STREAMS own/x 0", "XGROUP": "CREATE own/x g 0",
        "XREADGROUP": "GROUP g c STREAMS own/x >", "XINFO": "STREAM own/x", "XACK": "own/x g 1",
        "XPENDING": "own/x g", "XCLAIM XAUTOCLAIM": "own/x g c 0 0",
    }.items()
    for name in names.split()
]  # fmt: skip
FAST: dict[str, str] = {
    **dict.fromkeys(("HELLO 3 AUTH default wrong", "AUTH wrong", "RESET", "QUIT"), PUBLIC),
    **dict.fromkeys(
        (
            "PING", "ECHO a", "TIME", "SELECT 0", "INFO", "CONFIG GET port", "CLIENT ID", "WAIT 0 0", "READONLY",
            "READWRITE", "COMMAND COUNT", "MULTI", "DISCARD", "UNWATCH", "EXEC", "UNSUBSCRIBE", "PUNSUBSCRIBE",
            "SUNSUBSCRIBE", "WAITAOF 0 0 0", "PUBSUB CHANNELS",
            "SLOWLOG LEN", "LATENCY LATEST", "MODULE LIST", "ACL WHOAMI", "ROLE",
            "SENTINEL MASTER other", "PSUBSCRIBE [-+]sdown",
        ),
        ANY_TOKEN,
    ),
    **dict.fromkeys(
        (
            "GET own/a", "SET own/a 1", "SETNX own/a 1", "SETEX own/a 9 1", "PSETEX own/a 9999 1", "MGET own/a own/b",
            "MSET own/a 1", "MSETNX own/c 1", "GETSET own/a 1", "GETDEL own/a", "GETEX own/a EX 9", "APPEND own/a 1",
            "STRLEN own/a", "GETRANGE own/a 0 1", "SUBSTR own/a 0 1", "SETRANGE own/a 0 1",
            "SETBIT own/bits 0 1", "GETBIT own/bits 0", "BITCOUNT own/bits", "BITPOS own/bits 1",
            "BITOP NOT own/bits own/bits", "BITFIELD own/bits SET u8 0 1", "BITFIELD_RO own/bits GET u8 0",
            "INCR own/n", "DECR own/n", "INCRBY own/n 1", "DECRBY own/n 1", "INCRBYFLOAT own/n 1",
            "HSET own/h a 1", "HMSET own/h a 1", "HSETNX own/h b 1", "HGET own/h a", "HMGET own/h a", "HGETALL own/h",
            "HDEL own/h b", "HLEN own/h", "HSTRLEN own/h a", "HEXISTS own/h a", "HKEYS own/h", "HVALS own/h",
            "HINCRBY own/h n 1", "HINCRBYFLOAT own/h n 1", "HSCAN own/h 0", "HRANDFIELD own/h",
            *_COLLECTION_COMMANDS, 'VAULT.IMPORT run REPLACE own/i {"vaultdb_type":"set","elements":["a"]}',
            "DEL own/a", "UNLINK own/a", "EXISTS own/a", "TOUCH own/a", "TYPE own/a", "RENAME own/n own/m",
            "RENAMENX own/m own/n", "COPY own/n own/m",
            "EXPIRE own/n 99", "PEXPIRE own/n 99999", "EXPIREAT own/n 9999999999", "PEXPIREAT own/n 9999999999999",
            "OBJECT ENCODING own/n", "MEMORY USAGE own/n",
            "TTL own/n", "PTTL own/n", "EXPIRETIME own/n", "PEXPIRETIME own/n", "PERSIST own/n",
            "SCAN 0 MATCH own/*", "KEYS own/*", "WATCH own/a", "PUBLISH own/c hello", "SUBSCRIBE own/c",
            "PSUBSCRIBE own/*", "SPUBLISH own/c hello", "SSUBSCRIBE own/c",
            f"EVAL {_SCRIPT} 1 own/a", f"EVAL_RO {_SCRIPT} 1 own/a",
            f"EVALSHA {_SCRIPT_SHA1} 1 own/a", f"EVALSHA_RO {_SCRIPT_SHA1} 1 own/a",
        ),
        KEYS,
    ),
    **dict.fromkeys(("DBSIZE", "RANDOMKEY", "FLUSHDB", "FLUSHALL", "MONITOR"), ALL_KEYS),
    **dict.fromkeys(("SCRIPT EXISTS a", "VAULT.CLUSTER", "VAULT.LEADER", "VAULT.UNWATCH w"), ANY_TOKEN),
    **dict.fromkeys(("VAULT.LEASE GRANT 60000", "VAULT.SESSION OPEN 60000"), WRITE),
    **dict.fromkeys(
        (
            "VAULT.GET linearizable own/a", "VAULT.VALUES stale own/a own/b", "VAULT.SCAN linearizable PREFIX own/",
            "VAULT.PUT own/a 1", "VAULT.MPUT own/a 1 own/b 2", "VAULT.DELETE own/a", "VAULT.INCREMENT own/n",
            "VAULT.DELETERANGE PREFIX own/", "VAULT.TXN IF EXISTS own/a THEN GET own/a", "VAULT.WATCH w PREFIX own/",
            "VAULT.BATCH GET own/a", "VAULT.APPEND own/t/ 1", "VAULT.NEXT CURSOR",
            "VAULT.IDEMPOTENT k VAULT.PUT own/a 1", "VAULT.ONCE 01 1 1 VAULT.PUT own/a 1",
        ),
        KEYS,
    ),
}  # fmt: skip
"""Maps an example of each Redis command to the right that it requires."""


def test_every_route_and_command_has_a_declared_right() -> None:
    """Promise: every route and command has a declared right. For routes, it matches the API documentation."""
    declared = {f"{route.method} {route.path}": route.rights[0] for route in default_app().routes.values()}
    assert {name: line.right for name, line in ROUTES.items()} == declared
    assert {typed.split()[0] for typed in FAST} == {name.decode() for name in COMMANDS}


class TokenNode:
    """A node that requires tokens, and the test's tokens by name."""

    def __init__(self, cluster: LocalCluster) -> None:
        self.cluster = cluster
        self._callers = count()
        self.tokens = {"root": ROOT_TOKEN, "unknown": tokens.generate()}
        everything = ["members", "backup", "tokens", "metrics"]
        self.make("desk", read=["own/"], write=["own/"])
        self.make("other", read=["other/", "own/other"], write=["other/"], may=everything)
        self.make("reader", read=[""], may=everything)
        self.make("archive", may=["archive"])
        self.make("not-archive", read=[""], write=[""], may=everything)
        for right in everything:
            self.make(right, may=[right])
            self.make(f"not-{right}", read=[""], write=[""], may=[one for one in everything if one != right])
        self.make("expired", read=[""], write=[""], may=everything, ttl_ms=1)
        self.make("revoked", read=[""], write=[""], may=everything)
        assert self.request_as("root", "DELETE", "/auth/tokens/revoked").status == 200
        wait_until(lambda: self.request_as("expired", "GET", "/auth/self").status == 401, "the token expires")

    def make(self, name: str, **wanted: Any) -> None:
        reply = self.request_as("root", "POST", "/auth/tokens", json.dumps({"name": name, **wanted}).encode())
        assert reply.status == 201, reply
        self.tokens[name] = reply.json["token"]

    def request_as(self, name: str | None, method: str, target: str, body: bytes = b"") -> HttpReply:
        login = {} if name is None else tokens.headers(self.tokens[name])
        return self.cluster.request(0, method, target, body or None, login)

    def status(self, name: str | None, method: str, target: str, body: bytes = b"") -> int:
        """Return the status of a request without reading the body, which may be endless.

        Each request uses a different source address, because the node counts failed logins per address.
        """
        source = f"127.1.{next(self._callers) // 250}.{next(self._callers) % 250 + 1}"
        port = self.cluster.ports(0)["http"]
        connection = http.client.HTTPConnection("127.0.0.1", port, timeout=PATIENCE_S, source_address=(source, 0))
        try:
            login = {} if name is None else tokens.headers(self.tokens[name])
            connection.request(method, target, body or None, login)
            return connection.getresponse().status
        finally:
            connection.close()

    def fast(self, name: str | None = None) -> RedisClient:
        password = None if name is None else self.tokens[name]
        return RedisClient(RedisAddress("127.0.0.1", self.cluster.ports(0)["native"], password=password))


def cluster_with_tokens(size: int, cut_off_ms: int = 60_000) -> PatientCluster:
    settings = {"security.root_token_sha256": tokens.digest_of(ROOT_TOKEN), "security.tokens": "true"}
    cluster = PatientCluster(size, settings=settings | {"security.cut_off_ms": str(cut_off_ms)})
    file = cluster.directory / "root.token"
    with tokens.new_file(file) as kept:
        kept.write(ROOT_TOKEN)
    cluster._settings += ["--set", f"security.token_file={file}"]
    return cluster


@pytest.fixture(scope="module")
def node() -> Iterator[TokenNode]:
    with cluster_with_tokens(1) as cluster:
        yield TokenNode(cluster)


def names_of(right: str) -> tuple[str, str | None]:
    """Return the names of a token that has the right and of one that lacks it."""
    if right in ("members", "backup", "tokens", "metrics", "archive"):
        return right, f"not-{right}"
    return HAVING[right], LACKING.get(right)


@pytest.mark.parametrize("name", ROUTES)
def test_each_route_requires_its_right(node: TokenNode, name: str) -> None:
    """Promise: the response is 401 without a valid token, 403 without the right, and the normal one otherwise."""
    right, target, body = ROUTES[name]
    method = name.partition(" ")[0]
    for method_ in (method, "HEAD") if method == "GET" else (method,):
        if right == PUBLIC:
            assert node.status(None, method_, target, body) == 200
            continue
        for stranger in (None, "unknown", "expired", "revoked"):
            assert node.status(stranger, method_, target, body) == 401, f"{stranger}: {method_}"
        having, lacking = names_of(right)
        if lacking is not None:
            result = node.status(lacking, method_, target, body)
            answer = (
                b"" if result == 403 or name != "POST /batch" else node.request_as(lacking, method_, target, body).body
            )
            assert result == 403 or b'"status": 403' in answer, f"{lacking}: {method_}"
        assert node.status(having, method_, target, body) not in (401, 403), f"{having}: {method_}"


@pytest.mark.parametrize("typed", FAST)
def test_each_command_requires_its_right(node: TokenNode, typed: str) -> None:
    """Promise: the Redis port enforces the same rights as HTTP."""
    right = FAST[typed]
    words: list[Any] = typed.split()
    if words[-1] == "CURSOR":
        with node.fast("root") as client:
            client.execute("MSET", "own/a", 1, "own/b", 2)
            words[-1] = client.execute("VAULT.SCAN", "linearizable", "PREFIX", "own/", "LIMIT", 1)[1]
    with node.fast() as nobody:
        assert is_refused(nobody.pipeline([words])[0], "NOAUTH") is (right != PUBLIC)
    if right == PUBLIC:
        return
    having, lacking = names_of(right)
    if lacking is not None:
        with node.fast(lacking) as client:
            client.execute("HELLO", 3)
            assert is_refused(client.pipeline([words])[0], "NOPERM"), lacking
    with node.fast(having) as client:
        client.execute("HELLO", 3)
        answer = client.pipeline([words])[0]
        assert is_refused(answer, "NOGROUP") or not is_refused(answer, "NO"), answer


def is_refused(answer: object, word: str) -> bool:
    """Return whether the reply, or any part of a batch reply, is an error that starts with `word`."""
    if isinstance(answer, list):
        return any(is_refused(part, word) for part in answer)
    return isinstance(answer, hiredis.ReplyError) and str(answer).startswith(word)


def test_clients_see_nothing_of_the_tokens(node: TokenNode) -> None:
    """Promise: scanning, counting, watching or deleting all keys never touches the cluster's internal keys."""
    node.request_as("root", "DELETE", "/keys?prefix=")
    watch = node.cluster._connect(0, 30)
    watch.request("GET", "/watch", headers=tokens.headers(ROOT_TOKEN))
    changes = watch.getresponse()
    node.make("seen", read=["own/"])
    assert node.request_as("root", "GET", "/keys").json["keys"] == []
    assert node.request_as("root", "GET", "/keys?reverse=true&keys_only=true").json["keys"] == []
    assert node.request_as("root", "GET", "/keys?count=true").json["count"] == 0
    assert node.request_as("root", "GET", "/digest").json["keys"] == 0
    assert node.request_as("root", "DELETE", "/keys?prefix=").json["deleted"] == 0
    with node.fast("root") as client:
        assert [client.execute("DBSIZE"), client.execute("KEYS", "*"), client.execute("FLUSHALL")] == [0, [], b"OK"]
    assert node.request_as("seen", "GET", "/auth/self").status == 200, "its token is still there"
    node.request_as("root", "PUT", "/key/last", b"1")
    result = b""
    while b'"last"' not in result:
        result += changes.readline()
    watch.close()
    assert b"event: change" in result
    assert b"sha256" not in result


def test_a_watch_ends_with_its_token(node: TokenNode) -> None:
    """Promise: the watch receives nothing that is written after the revocation."""
    node.make("watcher", read=["own/"])
    watch = node.cluster._connect(0, 30)
    watch.request("GET", "/watch?prefix=own/", headers=tokens.headers(node.tokens["watcher"]))
    changes = watch.getresponse()
    node.request_as("root", "PUT", "/key/own/before", b"1")
    result = b""
    while b"own/before" not in result:
        result += changes.readline()
    assert node.request_as("root", "DELETE", "/auth/tokens/watcher").status == 200
    node.request_as("root", "PUT", "/key/own/after", b"1")
    result += changes.read()
    watch.close()
    assert b"event: dropped" in result
    assert b"own/after" not in result


def test_a_subscriber_receives_nothing_after_its_token_is_revoked(node: TokenNode) -> None:
    node.make("listener", read=["own/"])
    with node.fast("listener") as client, node.fast("root") as publisher:
        assert client.execute("SUBSCRIBE", "own/c") == [b"subscribe", b"own/c", 1]
        assert node.request_as("root", "DELETE", "/auth/tokens/listener").status == 200
        publisher.execute("PUBLISH", "own/c", "secret")
        with pytest.raises(Unknown, match="closed the connection"):
            client.execute("PING")


def test_subscriptions_end_with_the_token_that_made_them(node: TokenNode) -> None:
    """Promise: authenticating again with another token does not keep the revoked token's subscriptions alive."""
    node.make("first", read=["own/"])
    with node.fast("first") as client, node.fast("root") as publisher:
        client.execute("HELLO", 3)
        assert client.execute("SUBSCRIBE", "own/c") == [b"subscribe", b"own/c", 1]
        assert client.execute("AUTH", node.tokens["other"]) == b"OK"
        assert node.request_as("root", "DELETE", "/auth/tokens/first").status == 200
        publisher.execute("PUBLISH", "own/c", "secret")
        with pytest.raises(Unknown, match="closed the connection"):
            client.execute("PING")


def test_a_writer_and_a_consumer_of_a_tape_need_only_the_documented_rights(node: TokenNode) -> None:
    node.make("feed", write=["tape/"])
    own = ["consumer/risk/", "lock/consumer/risk/"]
    node.make("risk", read=["tape/", *own], write=own)
    address = f"{node.cluster.host}:{node.cluster.base_port}"
    with Client(address, token=node.tokens["feed"]) as feed, Client(address, token=node.tokens["risk"]) as risk:
        assert feed.append("tape/", b"1") == 1
        with pytest.raises(Forbidden):
            feed.last_number("tape/")
        with pytest.raises(Forbidden):
            risk.append("tape/", b"2")
        with risk.consume("tape/", "risk", ttl_s=600) as consumer:
            first = next(consumer)
            feed.append("tape/", b"2")
            assert [first.value, next(consumer).value] == [b"1", b"2"]
            assert consumer.commit()
        assert risk.history(first.key)[0].by == "feed"


def test_idempotency_keys_are_scoped_to_their_token(node: TokenNode) -> None:
    """Promise: a client never gets the result of another token's write, and is never refused because of it."""
    for name in ("idem1", "idem2"):
        node.make(name, read=["own/"], write=["own/"])
    replies = []
    for name in ("idem1", "idem1", "idem2"):
        headers = {**tokens.headers(node.tokens[name]), "Idempotency-Key": "order-1"}
        replies.append(node.cluster.request(0, "POST", "/key/own/once/increment", b"{}", headers).json["value"])
    assert replies == [1, 1, 2]


def test_lease_ids_are_visible_only_with_full_write_access(node: TokenNode) -> None:
    """Promise: the right to read a key does not reveal its lease id, which would let the reader revoke the lease."""
    lease = node.request_as("root", "POST", "/lease", b'{"ttl_ms": 600000}').json["lease"]
    assert node.request_as("root", "PUT", f"/key/own/leased?lease={lease}", b"1").status == 200
    for query in ("", "?consistency=stale", "?consistency=stale"):
        assert node.request_as("root", "GET", f"/key/own/leased{query}").headers["vaultdb-lease"] == lease
        assert "vaultdb-lease" not in node.request_as("desk", "GET", f"/key/own/leased{query}").headers


def test_tokens_do_not_leak_into_logs_status_or_processes(node: TokenNode) -> None:
    """Promise: a token appears only in the response that creates it, and never in files, /status or command lines."""
    files = [path for path in node.cluster.directory.rglob("*") if path.is_file() and path.name != "root.token"]
    results = [node.request_as("root", "GET", "/status").body]
    for path in files:
        with contextlib.suppress(FileNotFoundError):  # the node may delete a file at any time
            results.append(path.read_bytes())
    results += [" ".join(process.cmdline()).encode() for process in node.cluster.processes()]
    for name, token in node.tokens.items():
        assert not any(token.encode() in one for one in results), name
    logged = b"".join(results)
    assert b'"event": "token made"' in logged
    assert b'"event": "login refused"' in logged


def test_the_commands_of_the_documentation(node: TokenNode, tmp_path: Path) -> None:
    """Promise: the commands in docs/operating/security.md for creating, listing and revoking tokens work."""
    (block,) = [block for block in blocks("docs/operating/security.md") if "token create desk7" in block.text]
    results = []
    for line in block.text.replace(" --config production.toml", "").splitlines():
        arguments = shlex.split(line.replace("scraper.token", str(tmp_path / "scraper.token")))
        results.append(node.cluster.launch(*arguments[1:]).stdout)
    desk = tokens.headers(results[0].strip())
    assert "orders/desk7/" in results[2]
    assert node.cluster.request(0, "GET", "/auth/self", None, desk).status == 401
    scraper = tokens.headers((tmp_path / "scraper.token").read_text().strip())
    assert b"vaultdb_" in node.cluster.request(0, "GET", "/metrics", None, scraper).body


def test_the_commands_for_roles_of_the_documentation(node: TokenNode) -> None:
    (block,) = [block for block in blocks("docs/operating/security.md") if "role set trader" in block.text]
    lines = block.text.replace(" --config production.toml", "").splitlines()
    results = [node.cluster.launch(*shlex.split(line)[1:]).stdout for line in lines]
    ann = tokens.headers(results[1].strip())
    may = node.cluster.request(0, "GET", "/auth/self", None, ann).json
    assert (may["role"], may["read"], may["write"]) == ("trader", ["prices/", "limits/"], ["orders/"])
    assert "limits/" in results[2]
    assert "trader" in node.cluster.launch("token", "list").stdout
    node.tokens["ann"] = results[1].strip()
    with node.fast("ann") as client:
        assert client.pipeline([("GET", "prices/a"), ("GET", "own/none")])[0] is None
        node.cluster.launch("role", "set", "trader", "--read", "own/")
        seen, lost = client.pipeline([("GET", "own/none"), ("GET", "prices/a")])
        assert (seen, is_refused(lost, "NOPERM")) == (None, True), "the same connection, with the rights of now"
    refused = node.cluster.launch("role", "delete", "trader", is_checked=False)
    assert (refused.returncode, "is still used by these tokens" in refused.stderr) == (1, True)
    node.cluster.launch("token", "revoke", "ann")
    node.cluster.launch("role", "delete", "trader")


def test_the_history_of_the_documentation_names_who_wrote(node: TokenNode) -> None:
    (block,) = [block for block in blocks("docs/developing/history.md") if "put by desk7" in block.text]
    (command,) = commands(block)
    node.make("desk7", read=["locks/"], write=["locks/"])
    assert node.request_as("desk7", "PUT", "/key/locks/eod?ttl_ms=100", b"AAPL").status == 200
    node.request_as("root", "DELETE", "/auth/tokens/desk7")
    wait_until(lambda: node.request_as("root", "GET", "/key/locks/eod").status == 404, "the key expires")
    result = node.cluster.launch(*shlex.split(command.text)[1:]).stdout
    assert is_shown(command.answer, result, exactly=False), result


def test_the_right_to_purge_is_given_on_the_command_line(node: TokenNode) -> None:
    launch = node.cluster.launch
    launch("role", "set", "eraser", "--purge", "customers/")
    for name, *rights in (("privacy", "--purge", "customers/", "--days", "12h"), ("deputy", "--role", "eraser")):
        node.tokens[name] = launch("token", "create", name, *rights).stdout.strip()
        statuses = [
            node.request_as(name, "DELETE", f"/history?key={key}").status for key in ("customers/1", "orders/1")
        ]
        assert statuses == [200, 403]
        node.request_as("root", "DELETE", f"/auth/tokens/{name}")
    assert "purge customers/" in launch("role", "list").stdout
    assert "earlier values purged by privacy" in launch("history", "customers/1").stdout
    node.request_as("root", "DELETE", "/auth/roles/eraser")


def test_commands_print_the_caps_of_what_they_create(node: TokenNode, monkeypatch: pytest.MonkeyPatch) -> None:
    node.make("lead", read=["own/"], may=["tokens"], ttl_ms=3_600_000)
    node.request_as("root", "POST", "/auth/tokens/lead/limits", b'{"writes": 7}')
    monkeypatch.setenv("VAULTDB_TOKEN", node.tokens["lead"])
    created = node.cluster.launch("token", "create", "junior", "--read", "own/", "--days", "90")
    assert "UTC, together with the token that created it.\nThe token junior is limited to 7 " in created.stderr
    assert node.cluster.request(0, "GET", "/auth/self", None, tokens.headers(created.stdout.strip())).status == 200
    assert "is limited to 7 " in node.cluster.launch("role", "set", "junior", "--read", "own/").stderr


@pytest.mark.long
def test_a_metrics_token_sees_an_outage_after_the_cut_off(monkeypatch: pytest.MonkeyPatch) -> None:
    with cluster_with_tokens(3, cut_off_ms=5_000) as cluster:
        secret = cluster.launch("token", "create", "ops", "--read", "", "--may", "metrics").stdout.strip()
        cluster.launch("retention", "set", "secret/", "--count", "5")
        cluster.launch("put", "secret/a", "1")

        def get(target: str) -> HttpReply:
            return cluster.request(0, "GET", target, None, tokens.headers(secret))

        wait_until(lambda: get("/key/secret/a").status == 200, "the first node has the key")
        cluster.kill(1)
        cluster.kill(2)
        wait_until(lambda: get("/key/secret/a?consistency=stale").status == 503, "the cut-off has passed")
        for path in ("/status", "/metrics", "/cluster/health", "/load", "/disk", "/auth/self"):
            reply = get(path)
            assert (reply.status, b"secret" in reply.body) == (200, False), path
        monkeypatch.setenv("VAULTDB_TOKEN", secret)
        assert "There is no quorum" in cluster.launch("status", is_checked=False).stdout
        assert "secret" not in cluster.launch("top", "--json").stdout


def test_commands_say_what_their_token_lacks(node: TokenNode, monkeypatch: pytest.MonkeyPatch) -> None:
    """Planted bug: a cluster that refuses to show its status is reported as not serving."""
    monkeypatch.setenv("VAULTDB_TOKEN", node.tokens["desk"])
    status = node.cluster.launch("status", is_checked=False)
    assert 'This command has no valid token: this token lacks the "metrics" right' in status.stdout
    assert "is not serving" not in status.stdout
    monkeypatch.delenv("VAULTDB_TOKEN")
    monkeypatch.setenv("VAULTDB_TOKEN_FILE", "missing")
    for command in (("get", "own/a"), ("token", "list")):
        result = node.cluster.launch(*command, is_checked=False).stderr
        assert result == "Error: VAULTDB_TOKEN_FILE: missing cannot be read: No such file or directory\n"


def test_the_page_asks_for_a_token(node: TokenNode, watched_page: WatchedPage) -> None:
    """Promise: the monitor's page requires a token with the metrics right, does not keep it in the page, and allows
    logout.
    """
    page = watched_page.page
    page.goto(f"http://127.0.0.1:{node.cluster.monitor_port}")
    page.fill("#login-token", node.tokens["desk"])
    page.click("#login-form button")
    watched_page.wait_for_text("#login-fault", "metrics")
    page.fill("#login-token", node.tokens["metrics"])
    page.click("#login-form button")
    watched_page.wait_for_text("#headline-text", "Serving")
    assert node.tokens["metrics"] not in page.content()
    page.click("#logout-button")
    page.wait_for_selector("#login[open]")
