"""The load generator speaks gRPC with a real etcd."""

from __future__ import annotations

import shutil
import socket
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from bench.harness.etcd import EtcdCluster, missing_requirement
from bench.load import grpc
from bench.load.dialects import KEYS_PER_REQUEST, EtcdDialect, WorkloadOperation, key_of, requests, value_of
from bench.load.player import RequestTape, TapeRequest, compile_player
from tests.processes import PATIENCE_S
from vaultdb.cli.data.workloads import READ, UPDATE


def test_fields_are_encoded_as_in_the_guide_to_protocol_buffers() -> None:
    assert grpc.field(1, 150) + grpc.field(2, b"testing") == bytes.fromhex("089601 1207") + b"testing"


def test_a_message_must_fit_in_a_frame() -> None:
    with pytest.raises(ValueError, match="do not fit in a frame"):
        grpc.call("/service/method", bytes(16_384))


@pytest.mark.skipif(shutil.which("cc") is None, reason="there is no C compiler")
def test_concurrent_calls_share_a_connection_and_their_headers(tmp_path: Path) -> None:
    calls = [TapeRequest(0, grpc.call("/service/method", b"message"))] * 3
    tape = RequestTape(compile_player(tmp_path), "grpc", calls, connections=3)
    with ThreadPoolExecutor() as pool, socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(PATIENCE_S)
        playing = pool.submit(tape.play, [server.getsockname()[1]])
        with server.accept()[0] as connection:
            connection.settimeout(PATIENCE_S)
            connection.sendall(bytes.fromhex("000000 04 00 00000000"))  # SETTINGS
            received = b""
            while received.count(b"message") < 3 and (more := connection.recv(4096)):
                received += more
    assert (received.count(b"message"), received.count(b"/service/method")) == (3, 1)
    assert "closed the connection" in str(playing.exception())


@pytest.mark.long
@pytest.mark.system
def test_etcd_executes_the_requests_and_its_errors_are_faults(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("bench.harness.etcd._STATUS_TIMEOUT_S", PATIENCE_S)
    if reason := missing_requirement() or (shutil.which("cc") is None and "there is no C compiler"):
        pytest.skip(f"NOT TESTED: {reason}")
    player, dialect = compile_player(tmp_path), EtcdDialect()
    first, *keys, last = sorted(key_of(record) for record in range(KEYS_PER_REQUEST + 2))
    with EtcdCluster(1) as cluster:

        def faults(request: bytes, expected: bytes = b"", times: int = 1) -> list[str]:
            tape = RequestTape(player, "grpc", [TapeRequest(0, request, expected)] * times, connections=1)
            played = tape.play([cluster.http_address(0)[1]])
            assert played.answered == times
            return played.faults

        assert faults(dialect.write([first])) + faults(dialect.write(keys)) == []
        assert [cluster.get(0, key) for key in (first, keys[-1])] == [value_of(first), value_of(keys[-1])]
        assert faults(dialect.read(first), dialect.expected(first)) == []
        assert faults(EtcdDialect("stale").read(first), dialect.expected(first)) == []
        # Together these replies exceed the default window of HTTP/2.
        assert faults(dialect.scan(first, 90), dialect.expected(keys[88]), times=20) == []
        assert "a wrong answer" in faults(dialect.scan(first, 90), dialect.expected(keys[89]))[0]
        assert "a wrong answer" in faults(dialect.read(last), dialect.expected(last))[0]
        assert "2 requests failed" in faults(dialect.write([""]), times=2)[0]

        # Concurrent calls of two methods complete out of order, and each sampled reply must belong to its call.
        mixed = [WorkloadOperation(kind, key) for key in keys * 10 for kind in (READ, READ, UPDATE)]
        tape = RequestTape(player, "grpc", requests(mixed, EtcdDialect("stale")), connections=32)
        revision = cluster.digests()["revision"]
        played = tape.play([cluster.http_address(0)[1]] * 2)
        assert (played.answered, played.faults) == (len(mixed), [])
        assert cluster.digests()["revision"] == revision + len(mixed) // 3
