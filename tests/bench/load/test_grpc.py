"""The load generator speaks gRPC with a real etcd."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from bench.harness.etcd import EtcdCluster, missing_requirement
from bench.load import grpc
from bench.load.dialects import KEYS_PER_REQUEST, EtcdDialect, key_of, value_of
from bench.load.player import RequestTape, TapeRequest, compile_player
from tests.processes import PATIENCE_S


def test_fields_are_encoded_as_in_the_guide_to_protocol_buffers() -> None:
    assert grpc.field(1, 150) + grpc.field(2, b"testing") == bytes.fromhex("089601 1207") + b"testing"


def test_a_message_must_fit_in_a_frame() -> None:
    with pytest.raises(ValueError, match="do not fit in a frame"):
        grpc.call("/service/method", bytes(16_384))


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
