"""Tests of transactions, increments, exactly-once writes, leases and conditional writes on three real nodes."""

from __future__ import annotations

import json
import random
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from bench.harness.cluster import HttpReply, LocalCluster
from tests.patient import PatientCluster, needs_to_end_within, with_enough_time
from tests.processes import PATIENCE_S, wait_until
from vaultdb import limits
from vaultdb.errors import Unavailable, Unknown
from vaultdb.runtime.clock import NS_PER_MS, deadline_after_ms, monotonic_ns, ms_until

pytestmark = [pytest.mark.system, pytest.mark.long]

NODES = 3
LEASE_MS = 3_000


@pytest.fixture(scope="module")
def three() -> Iterator[LocalCluster]:
    with PatientCluster(NODES) as running:
        yield running
    assert running.processes() == [], "processes outlived the stop of the cluster"


def post(cluster: LocalCluster, node: int, path: str, document: Any = None, **headers: str) -> HttpReply:
    body = None if document is None else json.dumps(document).encode()
    named = {name.replace("_", "-"): value for name, value in headers.items()}
    return cluster.request(node, "POST", path, body, named)


def in_parallel(count: int, call: Callable[[int], Any]) -> list[Any]:
    """Run call(0) … call(count - 1) concurrently, starting at the same time, and return their results."""
    together = threading.Barrier(count)

    def run(number: int) -> Any:
        together.wait(PATIENCE_S)
        return call(number)

    with ThreadPoolExecutor(count) as threads:
        return list(threads.map(run, range(count)))


def until_gone(cluster: LocalCluster, key: str) -> int:
    """Wait until a linearizable read no longer finds `key`, and return the monotonic time in nanoseconds."""
    deadline_ns = deadline_after_ms(PATIENCE_S * 1000)
    while ms_until(deadline_ns) > 0:
        if cluster.get(0, key) is None:
            return monotonic_ns()
        threading.Event().wait(0.02)
    raise AssertionError(f"{key} is still there after {PATIENCE_S} s")


def test_one_of_fifty_writers_with_the_same_if_match_wins(three: LocalCluster) -> None:
    """Promise: compare-and-set has exactly one winner across all nodes, in every round.

    Planted bug: the api checks the condition with a read before the write, instead of leaving it to the state machine.
    """
    revision = three.put(0, "race", "0").json["revision"]
    for round_ in range(5):

        def write(writer: int, revision: int = revision) -> HttpReply:
            return three.request(writer % NODES, "PUT", "/key/race", b"%d" % writer, {"If-Match": f'"{revision}"'})

        replies = in_parallel(50, write)
        winners = [number for number, reply in enumerate(replies) if reply.status == 200]
        assert len(winners) == 1, f"round {round_}: {len(winners)} of 50 writers won"
        assert {reply.status for reply in replies} == {200, 412}
        revision = replies[winners[0]].json["revision"]
        assert {reply.headers["etag"] for reply in replies if reply.status == 412} == {f'"{revision}"'}
        assert three.get(1, "race") == str(winners[0])


def test_transfers_are_atomic(three: LocalCluster) -> None:
    """Promise: a transfer happens completely or not at all. The total is constant on every node, and no account is
    overdrawn.
    """
    accounts = [f"account{i}" for i in range(4)]
    three.request(0, "POST", "/key", json.dumps(dict.fromkeys(accounts, "100")).encode())
    refused = []

    def move(mover: int) -> None:
        for step in range(15):
            source, target = accounts[(mover + step) % 4], accounts[(mover * 3 + step + 1) % 4]
            operations = [{"increment": source, "by": -80, "min": 0}, {"increment": target, "by": 80}]
            reply = post(three, mover % NODES, "/txn", {"then": operations})
            assert reply.status in (200, 409), reply
            refused.append(reply.status == 409)

    def watch(node: int) -> None:
        for _ in range(15):
            reply = post(three, node, "/txn", {"then": [{"get": account} for account in accounts]})
            assert sum(int(result["value"]) for result in reply.json["results"]) == 400

    in_parallel(9, lambda number: watch(number % NODES) if number < 3 else move(number))
    assert any(refused)
    assert not all(refused)
    left = [int(three.get(2, account) or "") for account in accounts]
    assert sum(left) == 400
    assert min(left) >= 0


def test_a_transaction_decides_between_rivals(three: LocalCluster) -> None:
    """Promise: of many clients that claim an order, one executes it. The others read the winner in the same
    transaction.
    """

    def claim(number: int) -> Any:
        owner = f"worker{number}"
        document = {
            "compare": [{"key": "order/7/owner", "exists": False}],
            "then": [{"put": "order/7/owner", "value": owner}, {"increment": "order/7/executions"}],
            "else": [{"get": "order/7/owner"}],
        }
        return post(three, number % NODES, "/txn", document).json

    answers = in_parallel(20, claim)
    winners = [f"worker{number}" for number, answer in enumerate(answers) if answer["succeeded"]]
    assert len(winners) == 1
    assert {answer["results"][0]["value"] for answer in answers if not answer["succeeded"]} == set(winners)
    assert three.get(0, "order/7/executions") == "1"


def test_increments_from_many_clients_are_exact(three: LocalCluster) -> None:
    """Promise: no increment is lost or applied twice. Each client sees increasing values, and no value is returned
    twice.
    """

    def count(client: int) -> list[int]:
        sums = []
        for turn in range(20):
            node = (client + turn) % NODES
            if turn % 2:
                operations = [{"increment": "counter"}, {"increment": "counter", "by": 2}]
                results = post(three, node, "/batch", {"operations": operations}).json["results"]
                sums += [result["value"] for result in results]
            else:
                sums.append(post(three, node, "/key/counter/increment").json["value"])
        return sums

    sums = in_parallel(16, count)
    total = 16 * (10 * 1 + 10 * 3)
    assert three.get(0, "counter") == str(total)
    assert all(one == sorted(one) for one in sums)
    flat = [value for one in sums for value in one]
    assert len(set(flat)) == len(flat) == 16 * 30


def test_a_retry_at_another_node_gets_the_first_answer(three: LocalCluster) -> None:
    """Promise: a write is executed once, and a retry on any node gets an identical body and a header that marks the
    replay.
    """
    for method, path, body in (
        ("POST", "/key/once/increment", b'{"by": 5}'),
        ("PUT", "/key/once-value", b"v"),
        ("POST", "/txn", b'{"then": [{"increment": "once"}, {"get": "once"}]}'),
        ("POST", "/lease", b'{"ttl_ms": 60000}'),
    ):
        named = {"Idempotency-Key": f"{method}-{path}"}
        first = three.request(0, method, path, body, named)
        assert first.status in (200, 201), first
        post(three, 1, "/key/once/increment")
        for node in (1, 2, 0):
            again = three.request(node, method, path, body, named)
            assert (again.status, again.body) == (first.status, first.body)
            assert (first.headers.get("idempotent-replayed"), again.headers["idempotent-replayed"]) == (None, "true")
        other = three.request(1, method, path, body.replace(b"6", b"7") + b" ", named)
        changed = {"/key/once-value": 422, "/lease": 422}.get(path, 200)
        assert other.status == changed, "spaces in JSON are no other command; another value or ttl is"
    assert three.get(2, "once") == str(5 + 1 + 4)


def test_a_session_survives_the_death_of_the_leader(three: LocalCluster) -> None:
    """Promise: increments with session sequence numbers are counted once each, although some are retried on other nodes
    and the leader's consensus process is killed. Retries within the session's open window get the original result.
    """
    session = post(three, 0, "/session", {"ttl_ms": 600_000}).json["session"]
    values: dict[int, int] = {}
    for sequence in range(1, 61):
        if sequence in (20, 40):
            three.kill(three.leader(), "consensus")
        lowest = max(1, sequence - 10)
        for attempt in range(60):
            node = (sequence + attempt) % NODES
            header = f"{session}; seq={sequence}; lowest={lowest}"
            try:
                reply = post(three, node, "/key/session-counter/increment", Vaultdb_Session=header)
            except (Unavailable, Unknown):
                threading.Event().wait(0.1)
                continue
            if reply.status == 200:
                if sequence in values:
                    break
                values[sequence] = reply.json["value"]
                if sequence % 3:
                    break  # otherwise, pretend that the reply was lost, and retry
            else:
                assert reply.status in (503, 504, 429), reply
                threading.Event().wait(0.1)
        assert reply.json["value"] == values[sequence] == sequence
    assert three.get(1, "session-counter") == "60"
    old = post(three, 0, "/key/session-counter/increment", Vaultdb_Session=f"{session}; seq=5; lowest=5")
    assert (old.status, old.json["code"]) == (409, "sequence_not_open")
    assert three.request(2, "DELETE", f"/session/{session}").status == 200
    gone = post(three, 0, "/key/session-counter/increment", Vaultdb_Session=f"{session}; seq=61; lowest=61")
    assert (gone.status, gone.json["code"]) == (410, "session_not_found")


def test_ttl_is_never_early(three: LocalCluster) -> None:
    """Promise: a key with ttl_ms lives at least that long, measured from when the request was sent, and then
    expires.
    """
    begun_ns = monotonic_ns()
    assert three.request(0, "PUT", "/key/brief?ttl_ms=1200", b"v").status == 200
    assert three.request(1, "PUT", "/key/freed?ttl_ms=1200", b"v").status == 200
    wait_until(lambda: three.put(2, "freed", "for good").status == 200, "the key is written again")
    gone_ns = until_gone(three, "brief")
    assert (gone_ns - begun_ns) / NS_PER_MS >= 1_200
    assert three.get(0, "freed") == "for good"
    assert three.get(2, "brief", "stale") in (None, "v")


def test_keys_are_deleted_with_their_lease(three: LocalCluster) -> None:
    """Promise: a keepalive on any node extends a lease. Without keepalives, it expires together with all its keys.

    The test starts again with a longer TTL if a stall has delayed a keepalive beyond the TTL.
    """

    def scenario(ttl_ms: int) -> None:
        kept_ns = monotonic_ns()
        lease = post(three, 0, "/lease", {"ttl_ms": ttl_ms}).json["lease"]
        with needs_to_end_within(ttl_ms, kept_ns):
            reply = three.request(1, "POST", f"/key?lease={lease}", b'{"member/a": "1", "member/b": "2"}')
            assert reply.status == 200, reply
        for turn in range(12):
            threading.Event().wait(ttl_ms / 10_000)
            begun_ns = monotonic_ns()
            with needs_to_end_within(ttl_ms, kept_ns):
                assert post(three, turn % NODES, f"/lease/{lease}/keepalive").status == 200
                assert three.get(2, "member/a") == "1"
            kept_ns = begun_ns
        gone_ns = until_gone(three, "member/a")
        assert (gone_ns - kept_ns) / NS_PER_MS >= ttl_ms
        assert three.get(1, "member/b") is None
        reply = post(three, 2, f"/lease/{lease}/keepalive")
        assert (reply.status, reply.json["code"]) == (404, "lease_not_found")

    with_enough_time(scenario, LEASE_MS)


def test_a_range_is_deleted_in_steps(three: LocalCluster) -> None:
    keys = {f"range/{i:03}": "" for i in range(250)}
    three.request(0, "POST", "/key", json.dumps(keys).encode())
    steps = []
    for node in range(3):
        steps.append(three.request(node, "DELETE", "/keys?prefix=range/&limit=100").json)
    assert [(step["deleted"], step["more"]) for step in steps] == [(100, True), (100, True), (50, False)]
    assert [step["revision"] - steps[0]["revision"] for step in steps] == [0, 1, 2]
    assert three.get(2, "range/249") is None


def test_the_replicas_agree(three: LocalCluster) -> None:
    """Promise: after the preceding tests, all nodes have the same data and metadata."""
    three.put(0, "last", "write")
    three.digests()


def test_the_largest_writes_that_are_accepted_survive_a_restart() -> None:
    """See etcd #14098. The log, its replay and the database can handle any write that the api accepts. A
    write with one more byte or operation is rejected and has no effect.
    """
    large = {f"k{number}": random.Random(number).randbytes(limits.MIB // 2 - 1).hex() for number in range(4)}
    assert sum(len(key) + len(value) for key, value in large.items()) == limits.COMMAND_BYTES_MAX
    many = {f"m{number}": str(number) for number in range(limits.COMMAND_OPERATIONS_MAX)}
    long = {"l" * limits.KEY_BYTES_MAX: "v"}
    with PatientCluster(1) as alone:
        for document in (large, many, long):
            assert post(alone, 0, "/key", document).status == 200
        assert post(alone, 0, "/key", large | {"k0": large["k0"] + "0"}).status == 413
        assert post(alone, 0, "/key", many | {"more": ""}).status == 413
        alone.kill(0)
        alone.restart(0)
        for key, value in (large | long | {"m0": "0", "m9999": "9999", "more": None}).items():
            assert alone.get(0, key) == value
        assert alone.full_status(0)["revision"] == 3
