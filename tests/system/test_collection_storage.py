"""Collections on real nodes, together with tokens, the history, tools, snapshots, backups and the archive."""

import json
import shutil
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from bench.chaos.page_owners import page_faults
from tests.client.transports import know_no_ports, know_ports
from tests.patient import PatientCluster
from tests.processes import PATIENCE_S, wait_until
from tests.system.test_archive import wait_for_report
from tests.system.test_snapshots import fill
from tests.system.test_who_wrote import FOUNDERS, ROOT_TOKEN, GuardedNodes
from vaultdb import Client
from vaultdb.client import TEXT, Key
from vaultdb.config import StorageSettings
from vaultdb.errors import BadRequest, Conflict
from vaultdb.kv.encoding import rows
from vaultdb.maintenance.archive import reader, replay
from vaultdb.maintenance.archive.store import open_store
from vaultdb.storage.db.engine import Engine
from vaultdb.storage.snapshots.replay import Until

pytestmark = [pytest.mark.system, pytest.mark.long]

ITEMS = [b"%04d" % number * 500 for number in range(2_200)]
"""These are too large for one command, so pushing them all is staged."""


def connect(cluster, node=0, token=None):
    port = cluster.ports(node)["native"]
    return redis.Redis(port=port, password=token, socket_timeout=PATIENCE_S, retry=Retry(NoBackoff(), 0))


@pytest.fixture(scope="module")
def cluster():
    with GuardedNodes() as running:
        yield running


def test_rights_limits_and_the_audit_log_cover_a_collection(cluster):
    def limit(name, **rates):
        assert cluster.request(0, "POST", f"/auth/tokens/{name}/limits", json.dumps(rates).encode()).status == 200

    cluster.make("ada", read=["limits/"], write=["limits/"])
    cluster.make("reader", read=["limits/"])
    cluster.make("writer", write=["limits/"])
    cluster.make("slow", read=["limits/"], write=["limits/"])
    limit("reader", reads=1)
    limit("slow", written_bytes=1_000)
    ada, reader, writer, slow = (connect(cluster, 0, cluster._tokens[name]) for name in [*cluster._tokens][1:])
    ada.rpush("limits/l", *ITEMS)
    assert [(one["identity"], one["keys"]) for one in cluster.audited("write")] == [("ada", ["limits/l"])]
    assert reader.lrange("limits/l", 0, -1) == ITEMS
    for client, line in ((reader, "LPOP limits/l"), (writer, "LPOP limits/l"), (ada, "COPY limits/l other")):
        with pytest.raises(redis.exceptions.NoPermissionError):
            client.execute_command(*line.split())
    assert [slow.lpop("limits/l") for _ in range(10)] == ITEMS[:10]
    cluster.make("script", read=["limits/"], write=["limits/"])
    limit("script", writes=2, written_bytes=1_000)
    script = "return redis.call('COPY', KEYS[1], KEYS[2])"
    assert connect(cluster, 0, cluster._tokens["script"]).eval(script, 2, "limits/l", "limits/m") == 1
    script = "return redis.call('RPUSH', KEYS[1], string.rep('x', 1000000))"
    slow.eval(script, 1, "limits/l")
    with pytest.raises(redis.ResponseError, match="written bytes"):
        slow.eval(script, 1, "limits/l")


@pytest.mark.parametrize("protocol", ["http", "native"])
def test_other_interfaces_see_a_summary_and_cannot_write_it(cluster, protocol):
    port, key = connect(cluster, 0, ROOT_TOKEN), f"{protocol}/l"
    port.rpush(key, "a", "b")
    with Client(f"127.0.0.1:{cluster.ports(1)['http']}", token=ROOT_TOKEN, codec=TEXT) as client:
        (know_ports if protocol == "native" else know_no_ports)(client)
        (entry,) = client.scan(key)
        summary = entry.value
        assert json.loads(summary).items() >= {"type": "list", "length": 2}.items()
        assert client.get(key) == client.get_many([key, "x"])[key] == client.at(entry.revision).get(key) == summary
        assert client.txn(Key(key).value == summary, then=[Key(key).get()]).results[0].value == summary
        with pytest.raises(BadRequest, match="summary"):
            client.put(key, summary)
        with pytest.raises(BadRequest, match="summary"):
            client.txn(then=[Key(key).put(summary)])
        for path, body in (("/batch", {"operations": [{"put": key, "value": summary}]}), ("/key", {key: summary})):
            reply = cluster.request(0, "POST", path, json.dumps(body).encode(), {"Content-Type": "application/json"})
            assert b"summary" in reply.body
        port.lset(key, 0, "c")
        with pytest.raises(Conflict, match="Redis collection"):
            client.revert(key, to=entry.revision)
        assert port.lrange(key, 0, -1) == [b"c", b"b"]
        client.revert(key, to=entry.revision - 1)
        assert not port.exists(key)


def test_a_snapshot_carries_the_pages(cluster):
    leader = cluster.leader(among=cluster.founders)
    follower = (leader + 1) % FOUNDERS
    cluster.terminate(follower)
    connect(cluster, leader, ROOT_TOKEN).rpush("missed", *ITEMS[:100])
    fill(cluster, "filler")
    cluster.restart(follower)
    cluster.digests(among=cluster.founders)
    assert connect(cluster, follower, ROOT_TOKEN).lrange("missed", 0, -1) == ITEMS[:100]


def test_killing_a_node_while_it_stages_leaves_all_or_nothing(cluster):
    victim = cluster.leader(among=cluster.founders)
    other = (victim + 1) % FOUNDERS
    connect(cluster, other, ROOT_TOKEN).rpush("source", *ITEMS)
    cluster.digests(among=cluster.founders)
    first = cluster.full_status(other)["commit_index"]
    pipeline = connect(cluster, victim, ROOT_TOKEN).pipeline()
    copies = [f"copy{number}" for number in range(8)]
    for key in copies:
        pipeline.copy("source", key)
    with ThreadPoolExecutor(1) as pool:
        pool.submit(pipeline.execute)
        wait_until(lambda: cluster.full_status(other)["commit_index"] > first + 3, "pages are staged")
        cluster.kill(victim)
    cluster.restart(victim)
    cluster.digests(among=cluster.founders)
    assert {*map(connect(cluster, victim, ROOT_TOKEN).llen, copies)} in ({0}, {len(ITEMS)})
    cluster.terminate(victim)
    with closing(Engine(cluster.data_of(victim) / "db", StorageSettings(), read_only=True)) as engine:
        assert page_faults(engine) == []
    cluster.restart(victim)


def test_every_step_of_a_staged_change_and_a_trim_can_be_restored(tmp_path):
    archive, backup = str(tmp_path / "archive"), str(tmp_path / "backup")
    with PatientCluster(1, settings={"backup.archive": archive}) as cluster:
        wait_for_report(cluster, "check_ms")
        port, first = connect(cluster), cluster.full_status(0)["commit_index"]
        port.rpush("l", *ITEMS)
        revision = str(cluster.request(0, "GET", "/history?key=l").json["changes"][0]["revision"])
        port.ltrim("l", 0, 9)
        cluster.launch("backup", backup)
        for tool in (
            ("export", str(tmp_path / "l.csv")),
            ("export", str(tmp_path / "l.jsonl"), "--at", revision),
            ("export", str(tmp_path / "l.csv"), "--archive", archive),
            ("revert", "l", "--to", revision, "--archive", archive, "--yes"),
        ):
            assert "Redis collection" in cluster.launch(*tool, is_checked=False).stderr
        last = cluster.full_status(0)["commit_index"]
        cluster.stop()

        (timeline,) = reader.timelines(open_store(archive))
        counts = []
        for index in range(first, min(last, first + 25)):
            with replay.replayed(timeline, Until(index), StorageSettings(), tmp_path) as (restored, _):
                assert page_faults(restored.engine) == []
                counts.append(len(restored.engine.rows_in(rows.PAGES, rows.PAGES_END, 10_000)))
        assert len(set(counts)) > 10

        for source, expected in (((archive, "--at", revision), ITEMS), ((backup,), ITEMS[:10])):
            shutil.rmtree(cluster.directory / "node0")
            cluster.launch("restore", *source)
            cluster.start()
            assert connect(cluster).lrange("l", 0, -1) == expected
            cluster.stop()
