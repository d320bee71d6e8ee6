"""The player sends every request, checks every reply, and reports latencies by kind of request."""

from __future__ import annotations

import shutil
import socketserver
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from bench.harness.cluster import ROOT
from bench.load.player import RequestTape, TapeRequest, compile_player

pytestmark = [pytest.mark.long, pytest.mark.skipif(shutil.which("cc") is None, reason="there is no C compiler")]

WAIT, WAITAOF = b"WAIT 2 0", b"WAITAOF 1 2 0"


class Server(socketserver.ThreadingTCPServer):
    """Replies to each line with its entry in `answers`, sent in two pieces."""

    daemon_threads = True

    def __init__(self, answers: dict[bytes, bytes]) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.answers = answers
        self.received: list[list[bytes]] = []
        """The lines received on each connection."""


class _Handler(socketserver.StreamRequestHandler):
    disable_nagle_algorithm = True
    server: Server

    def handle(self) -> None:
        own: list[bytes] = []
        self.server.received.append(own)
        for line in self.rfile:
            own.append(line.strip())
            answer = self.server.answers[line.strip()]
            for piece in (answer[:3], answer[3:]):
                self.wfile.write(piece)


@pytest.fixture
def server() -> Iterator[Server]:
    answers = {
        b"get": b"$5\r\nvalue\r\n",
        b"many": b"*2\r\n$1\r\na\r\n*1\r\n:7\r\n",
        b"put": b"+OK\r\n",
        WAIT: b":2\r\n",
        b"missing": b"$-1\r\n",
        b"refused": b"-CLUSTERDOWN no leader\r\n",
        b"http": b"HTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\nvalue",
        b"chunks": b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nvalue\r\n0\r\n\r\n",
        b"503": b"HTTP/1.1 503 Service Unavailable\r\nContent-Length: 0\r\n\r\n",
    }
    with Server(answers) as running:
        threading.Thread(target=running.serve_forever, daemon=True).start()
        yield running
        running.shutdown()


@pytest.fixture(scope="module")
def program(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return compile_player(tmp_path_factory.mktemp("player"))


def tape(program: Path, protocol: str, *lines: str, connections: int = 1, pipeline: int = 1) -> RequestTape:
    requests = [TapeRequest(number, f"{line}\r\n".encode()) for number, line in enumerate(lines)]
    return RequestTape(program, protocol, requests, connections=connections, pipeline=pipeline)


@pytest.mark.parametrize("pipeline", [1, 2, 16])
def test_each_request_is_sent_once_and_counted_by_kind(program: Path, server: Server, pipeline: int) -> None:
    port = server.server_address[1]
    played = tape(program, "redis", "get", "many", "put", connections=1, pipeline=pipeline).play([port])
    assert server.received == [[b"get", b"many", b"put"]]
    assert played.faults == []
    assert played.kinds.keys() == {0, 1, 2}
    assert all(
        times.answered == 1 and 0 < times.p50_ms <= times.p99_ms <= times.p999_ms for times in played.kinds.values()
    )


def test_connections_have_parts_of_their_own(program: Path, server: Server) -> None:
    port = server.server_address[1]
    tape(program, "redis", "get", "get", "put", "put", connections=2).play([port, port])
    assert sorted(server.received) == [[b"get", b"get"], [b"put", b"put"]]


def test_it_starts_at_the_given_position_and_wraps_around(program: Path, server: Server) -> None:
    requests = [TapeRequest(0, line) for line in (b"get\r\n", b"many\r\n", b"put\r\n")]
    request_tape = RequestTape(program, "redis", requests, connections=1, rate=8)
    request_tape.play([server.server_address[1]], seconds=0.5, begin=0.67)
    assert server.received == [[b"put", b"get", b"many", b"put"]]


def test_a_rate_fixes_the_number_of_requests_however_fast_the_server_is(program: Path, server: Server) -> None:
    request_tape = RequestTape(program, "redis", [TapeRequest(0, b"get\r\n")] * 8, connections=4, rate=200)
    played = request_tape.play([server.server_address[1]], seconds=0.5)
    assert [len(requests) for requests in server.received] == [25] * 4
    assert (played.answered, played.faults) == (80, []), "the first fifth is a warm-up"


@pytest.mark.parametrize("connections", [2, 4])
def test_at_random_times_reads_and_writes_have_their_own_connections(
    program: Path, server: Server, connections: int
) -> None:
    requests = [*[TapeRequest(0, b"get\r\n")] * 3, TapeRequest(1, b"put\r\n", is_write=True)]
    request_tape = RequestTape(program, "redis", requests, connections=connections, rate=4_000, is_random=True)
    played = request_tape.play([server.server_address[1]], seconds=0.5)
    assert all(len(set(lines)) <= 1 for lines in server.received)
    assert (played.answers, played.faults) == (sum(map(len, server.received)), [])
    assert [played.kinds[kind].answered for kind in (0, 1)] == pytest.approx([1_200, 400], rel=0.15)


def test_an_operation_of_two_requests_counts_as_one(program: Path, server: Server) -> None:
    """Planted bug: the two requests are counted as two operations."""
    both = [TapeRequest(4, b"get\r\n", is_part=True), TapeRequest(4, b"put\r\n")] * 50
    played = RequestTape(program, "redis", both, connections=1, pipeline=1).play([server.server_address[1]])
    single = RequestTape(program, "redis", both[1:2] * 100, connections=1).play([server.server_address[1]])
    assert server.received[0] == [b"get", b"put"] * 50
    assert (played.answered, single.answered) == (50, 100)


@pytest.mark.parametrize(
    ("protocol", "line", "fault"),
    [
        ("redis", "refused", "CLUSTERDOWN"),
        ("redis", "missing", "$-1"),
        ("http", "503", "503 Service Unavailable"),
    ],
)
def test_refusals_are_faults(program: Path, server: Server, protocol: str, line: str, fault: str) -> None:
    (message,) = tape(program, protocol, line, line).play([server.server_address[1]]).faults
    assert message.startswith("2 requests failed")
    assert fault in message


@pytest.mark.parametrize(("protocol", "line"), [("redis", "get"), ("http", "http"), ("http", "chunks")])
@pytest.mark.parametrize("is_right", [True, False])
def test_a_wrong_value_is_a_fault(program: Path, server: Server, protocol: str, line: str, is_right: bool) -> None:
    request = TapeRequest(0, f"{line}\r\n".encode(), expected=b"value" if is_right else b"another")
    played = RequestTape(program, protocol, [request], connections=1).play([server.server_address[1]])
    assert [fault.split(":")[0] for fault in played.faults] == ([] if is_right else ["a wrong answer"])


def test_one_waitaof_follows_each_pipeline_that_writes(program: Path, server: Server) -> None:
    server.answers[WAITAOF] = b"*2\r\n:1\r\n:2\r\n"
    lines = (b"put", b"put", b"get", b"get", b"put", b"get")
    requests = [TapeRequest(0, line + b"\r\n", is_write=line == b"put") for line in lines]
    played = RequestTape(program, "waitaof", requests, connections=1, pipeline=2).play([server.server_address[1]])
    assert server.received == [[b"put", b"put", WAIT, WAITAOF, b"get", b"get", b"put", b"get", WAIT, WAITAOF]]
    assert (played.answered, played.faults) == (len(lines), [])


@pytest.mark.parametrize("reply", [b"*2\r\n:1\r\n:1\r\n", b"*2\r\n:0\r\n:4\r\n", b"-ERR unknown command\r\n"])
def test_a_waitaof_without_a_majority_is_an_error(program: Path, server: Server, reply: bytes) -> None:
    server.answers[WAITAOF] = reply
    request_tape = RequestTape(program, "waitaof", [TapeRequest(0, b"put\r\n", is_write=True)], connections=1)
    with pytest.raises(OSError, match="has not confirmed a majority"):
        request_tape.play([server.server_address[1]])


def test_a_closed_connection_is_an_error(program: Path, server: Server) -> None:
    with pytest.raises(OSError, match="closed the connection"):
        tape(program, "redis", "unheard of").play([server.server_address[1]])


def test_durations_are_exact_to_two_percent(tmp_path: Path) -> None:
    """Planted bug: durations are encoded with one bit less than the decoder assumes, so they come out too long."""
    durations_ns = [int(1.07**power) for power in range(400)]
    shown = "".join(f'printf("%.9f ", step_ms(step_of({ns}ull)));' for ns in durations_ns)
    source = tmp_path / "durations.c"
    source.write_text(f'#define main play\n#include "player.c"\n#undef main\nint main(void) {{ {shown} }}\n')
    subprocess.run(["cc", "-I", ROOT / "bench/load", "-o", tmp_path / "durations", source, "-lm"], check=True)
    found_ms = map(float, subprocess.check_output(tmp_path / "durations").split())
    assert [ms * 1e6 for ms in found_ms] == pytest.approx(durations_ns, rel=0.016)
