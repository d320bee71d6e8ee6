"""`vaultdb import-redis`, from a real redis-server to a real node."""

from __future__ import annotations

import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import click
import pytest
import redis

from bench.harness.cluster import LocalCluster
from bench.harness.ports import free_ports
from tests.api.resp.mixed_data import contents, differing, fill
from tests.api.resp.redis_server import PROGRAM, redis_cluster, redis_server
from tests.api.resp.wire import Wire
from tests.certificates import made_certificates
from tests.processes import wait_until
from vaultdb.cli.transfer import redis_copy
from vaultdb.errors import BadRequest, ConfigInvalid, Unavailable
from vaultdb.files import redis_import, redis_source
from vaultdb.files.redis_client import RedisAddress, RedisClient, address_of
from vaultdb.files.redis_collections import CHANGED

pytestmark = [
    pytest.mark.system,
    pytest.mark.long,
    pytest.mark.skipif(PROGRAM is None, reason="needs Debian's redis-tools"),
]

KEYS = 2_000
DAY_S = 86_400


@pytest.fixture(scope="module")
def source() -> Iterator[redis.Redis]:
    with redis_server() as port:
        client = redis.Redis(port=port, db=3)
        client.mset({f"key:{number}": number for number in range(KEYS)})
        client.set("bytes", b"\xff\x00", ex=DAY_S)
        client.hset("hash", mapping={"f": "1", b"\xfe": "x"})
        client.pexpire("hash", 2 * DAY_S * 1_000)
        yield client


@pytest.fixture
def target(node: LocalCluster) -> redis.Redis:
    client = redis.Redis(port=node.ports(0)["native"])
    client.flushdb()
    return client


def url_of(client: redis.Redis) -> str:
    return f"redis://127.0.0.1:{client.connection_pool.connection_kwargs['port']}/3"


def check(target: redis.Redis) -> None:
    assert target.mget([f"key:{number}" for number in range(KEYS)]) == [b"%d" % number for number in range(KEYS)]
    assert target.get("bytes") == b"\xff\x00"
    assert target.hgetall("hash") == {b"f": b"1", b"\xfe": b"x"}
    assert target.ttl("key:0") == -1
    assert DAY_S / 2 < target.ttl("bytes") <= DAY_S < target.ttl("hash") <= 2 * DAY_S
    assert target.dbsize() == KEYS + 2


def test_the_keys_of_a_redis_are_copied(node: LocalCluster, source: redis.Redis, target: redis.Redis) -> None:
    done = node.launch("import-redis", url_of(source))
    assert done.stdout == f"copied: {KEYS + 2}\n"
    assert f"import: 100 % of {KEYS + 2} keys" in done.stderr
    assert "HyperLogLog" not in done.stderr
    check(target)


def test_hyperloglogs_are_copied_with_a_warning(node: LocalCluster, source: redis.Redis, target: redis.Redis) -> None:
    source.pfadd("count:sparse", "a")
    source.pfadd("count:dense", *range(5_000))
    try:
        done = node.launch("import-redis", url_of(source), "--match", "count:*")
        assert target.get("count:dense") == source.get("count:dense")
    finally:
        source.delete("count:sparse", "count:dense")
    assert "HyperLogLogs copied as strings: 2." in done.stderr


@pytest.mark.timeout(1_200)
@pytest.mark.parametrize("elements", [25_000, 1_000_000])
def test_all_types_are_imported_exported_and_imported_again(node, target, tmp_path, elements):
    file = str(tmp_path / "keys.jsonl")
    with redis_server() as port, closing(Wire(port)) as theirs, closing(Wire(node.ports(0)["native"])) as ours:
        fill(theirs, elements // 5)
        expected = contents(theirs)
        for _ in range(2 if elements < 1_000_000 else 1):  # A second run finds that every key is equal.
            done = node.launch("import-redis", f"redis://127.0.0.1:{port}", timeout_s=600)
            assert done.stdout == f"copied: {len(expected)}\n"
        assert ("list: 40,000 elements so far" in done.stderr) == (elements == 1_000_000)
        assert target.get("json").startswith(b"{")
        node.launch("export", file, "--ttls", timeout_s=600)
        target.flushdb()
        node.launch("import", file, timeout_s=600)
        assert differing(expected, contents(ours)) == []


def test_no_half_of_a_collection_is_left(node, source, target):
    def copy(on_part):
        writer = redis_import.ImportTarget([RedisAddress("127.0.0.1", node.ports(0)["native"])])
        with RedisClient(address_of(url_of(source))[0]) as client, closing(writer):
            return [
                one for step in redis_import.copy(client, writer, pattern="q", on_part=on_part) for one in step.skipped
            ]

    source.rpush("q", *range(9_000))
    try:
        assert copy(lambda *_: source.lset("q", 100, "new")) == [(b"q", CHANGED)]
        assert target.keys() == []
        with pytest.raises(SystemExit):
            copy(lambda *_: sys.exit())
        assert target.keys() == [b"q.vaultdb-import", b"q.vaultdb-import-progress"]
        assert copy(lambda *_: None) == []
        assert target.lrange("q", 0, -1) == source.lrange("q", 0, -1)
        target.rpop("q")
        assert copy(lambda *_: None) == [(b"q", redis_import.EXISTS)]
        assert target.keys() == [b"q"]
    finally:
        source.delete("q")


def test_keys_that_cannot_be_copied_are_reported(node: LocalCluster, source: redis.Redis, target: redis.Redis) -> None:
    source.lpush("odd:list", "x" * (1 << 23))
    source.set("odd:large", b"x" * ((1 << 20) + 1))
    source.set("odd:good", "x")
    try:
        done = node.launch("import-redis", url_of(source), "--match", "odd:*", is_checked=False)
    finally:
        source.delete("odd:list", "odd:large", "odd:good")
    assert done.returncode == 1
    messages = [
        "copied: 1",
        "left out, a value of more than 1 MiB: 1",
        "left out, an element of more than 1 MiB: 1",
    ]
    assert sorted(done.stdout.splitlines()) == messages
    named = {line for line in done.stderr.splitlines() if line.startswith("left out")}
    assert named == {
        "left out: odd:list (an element of more than 1 MiB)",
        "left out: odd:large (a value of more than 1 MiB)",
    }
    assert target.keys() == [b"odd:good"]


def test_an_interrupted_import_resumes(node: LocalCluster, source: redis.Redis, target: redis.Redis) -> None:
    """The import also skips an unreachable node."""
    addresses = [RedisAddress("127.0.0.1", port) for port in (free_ports(1), node.ports(0)["native"])]
    cursors = [0]
    with RedisClient(address_of(url_of(source))[0]) as client:
        while len(cursors) == 1 or cursors[-1]:
            writer = redis_import.ImportTarget(addresses)
            cursors.append(next(redis_import.copy(client, writer, cursor=cursors[-1])).cursor)
            writer.close()
    assert len(cursors) > 3
    check(target)


def test_import_of_an_address_names_the_right_command(node: LocalCluster, source: redis.Redis) -> None:
    done = node.launch("import", url_of(source), is_checked=False)
    assert done.returncode == 2
    assert re.search(r"To import the keys of a Redis server, use `.*launcher\.py import-redis --config ", done.stderr)


def test_two_databases_do_not_overwrite_each_other(
    node: LocalCluster, source: redis.Redis, target: redis.Redis
) -> None:
    other = redis.Redis(port=source.connection_pool.connection_kwargs["port"], db=1)
    other.mset({"key:7": "other", "key:8": 8, "key:new": "new"})
    other.expire("key:8", DAY_S)
    url = f"{url_of(source)[:-1]}1"
    node.launch("import-redis", url_of(source), "--match", "key:*")
    done = node.launch("import-redis", url, is_checked=False)
    assert done.returncode == 1
    assert done.stdout == "copied: 2\nleft out, a key that already has a different value in VaultDB: 1\n"
    assert "left out: key:7 (" in done.stderr
    assert "use --overwrite; to keep both, use --prefix" in done.stderr
    assert target.mget("key:7", "key:8", "key:new") == [b"7", b"8", b"new"]
    assert DAY_S / 2 < target.ttl("key:8") <= DAY_S, "the same value was copied before, and now has its time to live"
    node.launch("import-redis", url, "--prefix", "one:")
    assert target.mget("one:key:7", "key:7") == [b"other", b"7"]
    assert node.launch("import-redis", url, "--overwrite").stdout == "copied: 3\n"
    assert target.get("key:7") == b"other"


def test_every_primary_of_a_cluster_is_copied(node: LocalCluster, target: redis.Redis) -> None:
    with redis_cluster() as ports:
        client = redis.RedisCluster("127.0.0.1", ports[0])
        for number in range(100):
            client.set(f"key:{number}", number)
        client.close()
        url = f"redis://127.0.0.1:{ports[1]}"
        assert node.launch("import-redis", url).stdout == "copied: 100\n"
        assert target.dbsize() == 100
        last = f"127.0.0.1:{max(ports)}"
        rest = node.launch("import-redis", url, "--cursor", f"{last}/0").stdout
        assert rest == f"copied: {redis.Redis(port=max(ports)).dbsize()}\n"
        assert "--cursor 7 is not valid" in node.launch("import-redis", url, "--cursor", "7", is_checked=False).stderr
        redis.Redis(port=ports[0]).cluster("DELSLOTS", 0)
        done = node.launch("import-redis", f"redis://127.0.0.1:{ports[0]}", is_checked=False)
    assert "the Redis Cluster serves only 16,383 of its 16,384 hash slots" in done.stderr


def test_a_hash_whose_fields_come_in_another_order_is_unchanged(node, source, target):
    source.hset("order", mapping={"a": 1, "b": 2})
    target.hset("order", mapping={"b": 2, "a": 1})
    try:
        assert run_import(node, url_of(source), pattern="order")
        target.hset("order", "b", 3)
        assert not run_import(node, url_of(source), pattern="order")
    finally:
        source.delete("order")


def run_import(node, url, *, pattern="*", cursor="0", before_write=lambda: None):
    class Target(redis_import.ImportTarget):
        def pipeline(self, requests):
            before_write()
            return super().pipeline(requests)

    with closing(Target([RedisAddress("127.0.0.1", node.ports(0)["native"])])) as writer:
        return redis_copy.run(url, writer, cursor, pattern=pattern, prefix="", overwrite=False, persist_fields=False)


def test_a_replica_is_copied_only_while_it_hears_from_its_primary(node, target, monkeypatch):
    with redis_server(repl_diskless_sync_delay=0, repl_ping_replica_period=1) as first, redis_server() as second:
        primary, replica, url = redis.Redis(port=first), redis.Redis(port=second), f"redis://127.0.0.1:{second}"
        primary.set("limit", 1_000)
        primary.config_set("requirepass", "secret")
        replica.replicaof("127.0.0.1", first)
        with pytest.raises(Unavailable, match="has not finished synchronising"):
            run_import(node, url)
        replica.config_set("masterauth", "secret")
        wait_until(lambda: replica.info()["master_link_status"] == "up", "the replica has synchronised")
        assert run_import(node, url)
        assert target.get("limit") == b"1000"

        replica.acl_setuser("some", enabled=True, passwords=["+p"], keys=["*"], commands=["+@read"])
        with pytest.raises(Unavailable, match="does not say whether it is connected"):
            run_import(node, url.replace("//", "//some:p@"))

        def cut_off():
            replica.config_set("masterauth", "wrong")
            replica.client_kill_filter(_type="master")

        with pytest.raises(Unavailable, match="is not connected to its primary"):
            run_import(node, url, before_write=cut_off)

        primary.config_set("repl-ping-replica-period", 3_600)
        replica.config_set("masterauth", "secret")
        wait_until(lambda: replica.info()["master_link_status"] == "up", "the replica has reconnected")
        monkeypatch.setattr(redis_source, "_HEARTBEAT_TIMEOUT_MS", 300)
        with pytest.raises(Unavailable, match="has received nothing from its primary"):
            run_import(node, url)


@pytest.mark.usefixtures("target")
def test_a_cluster_is_copied_only_while_its_slots_stay_where_they_are(node):
    with redis_cluster() as ports:
        first, second = (redis.Redis(port=port) for port in ports)
        second_id = second.execute_command("CLUSTER", "MYID")
        url = f"redis://127.0.0.1:{ports[1]}"
        second.set("a", 1)

        def move_slot():
            for client in (second, first):
                client.execute_command("CLUSTER", "SETSLOT", 0, "NODE", second_id)

        first.execute_command("CLUSTER", "SETSLOT", 0, "MIGRATING", second_id)
        with pytest.raises(Unavailable, match="is migrating a hash slot"):
            run_import(node, url)
        first.execute_command("CLUSTER", "SETSLOT", 0, "STABLE")
        with pytest.raises(Unavailable, match=r"moved hash slots during the import|disagrees with another node"):
            run_import(node, url, before_write=move_slot)
        first.execute_command("CLUSTER", "DELSLOTS", 1)
        with pytest.raises(Unavailable, match=r"disagrees with another node|serves only"):
            run_import(node, url)


def test_a_cluster_can_be_inspected_with_the_right_to_list_its_slots():
    with redis_cluster() as ports:
        address = RedisAddress("127.0.0.1", ports[0])
        before = redis_source.inspect(address, None)
        redis.Redis(port=ports[1]).execute_command("ACL", "SETUSER", "default", "-cluster", "+cluster|slots")
        assert not before.may_be_migrating
        assert redis_source.inspect(address, None) == before._replace(may_be_migrating=True)


def test_a_cursor_is_valid_only_for_the_server_that_issued_it(node, source, target, capsys):
    """A restarted server arranges its keys differently, so the cursor would skip some."""
    with pytest.raises(SystemExit):
        run_import(node, url_of(source), before_write=lambda: target.dbsize() > KEYS // 2 and sys.exit())
    (cursor,) = re.findall(r"--cursor (\S+)", capsys.readouterr().err)
    with redis_server() as port, pytest.raises(click.UsageError, match="has restarted"):
        run_import(node, f"redis://127.0.0.1:{port}", cursor=cursor)
    assert run_import(node, url_of(source), cursor=cursor)
    check(target)


def test_missing_permissions_are_reported(node: LocalCluster, source: redis.Redis, target: redis.Redis) -> None:
    """Redis replies NOPERM in three cases: for some keys, for a command, and when asked for the other cluster nodes."""
    port = source.connection_pool.connection_kwargs["port"]
    source.acl_setuser("some", enabled=True, passwords=["+p"], keys=["key:1*"], commands=["+@read", "+select"])
    source.acl_setuser("none", enabled=True, passwords=["+p"], keys=["*"], commands=["+scan", "+type", "+select"])
    done = node.launch("import-redis", f"redis://some:p@127.0.0.1:{port}/3", "--match", "key:?", is_checked=False)
    assert done.stdout.splitlines()[0] == "copied: 1"
    assert "left out: key:2 (NOPERM " in done.stderr
    done = node.launch("import-redis", f"redis://none:p@127.0.0.1:{port}/3", is_checked=False)
    assert f"could not list the keys of 127.0.0.1:{port}: NOPERM" in done.stderr
    assert target.keys() == [b"key:1"]
    with redis_server(cluster_enabled="yes", cluster_port=free_ports(1)) as alone:
        redis.Redis(port=alone).acl_setuser("some", enabled=True, passwords=["+p"], keys=["*"], commands=["+@read"])
        done = node.launch("import-redis", f"redis://some:p@127.0.0.1:{alone}", is_checked=False)
    assert "belongs to a Redis Cluster, but the request to list its nodes failed: NOPERM" in done.stderr


def test_a_redis_that_speaks_tls(node: LocalCluster, target: redis.Redis, tmp_path: Path) -> None:
    made_certificates(tmp_path)
    ca, cert, key = (str(tmp_path / name) for name in ("ca.crt", "client.crt", "client.key"))
    files = {"tls_cert_file": tmp_path / "node0.crt", "tls_key_file": tmp_path / "node0.key", "tls_ca_cert_file": ca}
    tls_port = free_ports(1)
    with redis_server(tls_port=tls_port, **files) as port:
        redis.Redis(port=port).set("a", "1")
        url = f"rediss://127.0.0.1:{tls_port}/0"
        done = node.launch("import-redis", url, is_checked=False)
        assert f"127.0.0.1:{tls_port} cannot be reached: its certificate is not accepted" in done.stderr
        url += f"?ssl_ca_certs={ca}&ssl_certfile={cert}&ssl_keyfile={key}"
        assert node.launch("import-redis", url).stdout == "copied: 1\n"
    assert target.get("a") == b"1"


def test_import_uses_the_cluster_named_in_the_environment(
    node: LocalCluster, source: redis.Redis, target: redis.Redis, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("VAULTDB_NODES", f"127.0.0.1:{node.ports(0)['http']}")
    command = [sys.executable, "-m", "vaultdb.cli", "import-redis", url_of(source), "--match", "bytes"]
    assert subprocess.run(command, capture_output=True, text=True, check=True).stdout == "copied: 1\n"
    assert target.keys() == [b"bytes"]


def test_addresses(tmp_path: Path) -> None:
    assert address_of("redis://me:p%40ss@[::1]:1/2") == (RedisAddress("::1", 1, 2, "me", "p@ss"), None)
    assert address_of("redis://:secret@cache") == (RedisAddress("cache", 6379, 0, "", "secret"), None)
    address, trust = address_of("rediss://cache")
    assert (address, trust is None) == (RedisAddress("cache", 6379), False)
    for url in (
        "http://cache", "redis://", "redis://cache:x", "redis://cache/x", "cache:6379", "rediss://cache?a=b",
        "redis://cache?ssl_ca_certs=x",
    ):  # fmt: skip
        with pytest.raises(BadRequest, match="is not a valid Redis address"):
            address_of(url)
    with pytest.raises(ConfigInvalid, match=r"none\.pem"):
        address_of(f"rediss://cache?ssl_ca_certs={tmp_path}/none.pem")
