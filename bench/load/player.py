"""Generates maximum load at little CPU cost, by replaying a tape of prepared requests and counting the replies.

player.c replays raw bytes. It exists because wrk cannot report the latencies of reads and writes separately, and
redis-benchmark cannot mix them. It speaks HTTP, gRPC and the Redis protocol at about the same cost per request, so all
stores are left the same share of the cores. client_player.py replays calls of a Python client.
"""

from __future__ import annotations

import json
import math
import os
import struct
import subprocess
import sys
from array import array
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import Any, NamedTuple, Protocol

import psutil

_HEAD = struct.Struct("=II")
_RESULT = 0xFFFFFFFF
_SHOWN_BYTES = 500


class TapeRequest(NamedTuple):
    """One encoded request in the prepared sequence that the load generator replays (`RequestTape`)."""

    kind: int
    """The category under which this request's latency is reported, a number below 8."""
    text: bytes
    expected: bytes = b""
    """Text that the answer must contain."""
    is_part: bool = False
    """Whether this request and the next form one operation, such as a read-modify-write, and are timed together."""
    is_write: bool = False


class TapeCall(NamedTuple):
    """One call of a Python client in the prepared sequence that the load generator replays (`CallTape`)."""

    number: int
    """The category under which this call's latency is reported, a number below 8."""
    kind: str
    """The kind of operation, as vaultdb/cli/data/workloads.py names it."""
    key: str
    value: str
    """For a write, the value to write. For a read, the value that it must return."""
    limit: int


class Latencies(NamedTuple):
    """The number of completed operations of one kind, and the 50th, 99th and 99.9th percentile of their latency."""

    answered: int
    p50_ms: float
    p99_ms: float
    p999_ms: float


class PlayResult(NamedTuple):
    """The measurements from one run of the load generator over a prepared sequence of requests."""

    kinds: dict[int, Latencies]
    seconds: float
    """The length of the measurement, without the warm-up."""
    answers: int
    """The number of all replies, including those before and after the measured time."""
    faults: list[str]
    """Messages about requests that were refused or got a wrong reply."""
    busy: float = math.nan
    """The share of the run in which the cores were not idle, whichever program used them."""

    @property
    def answered(self) -> int:
        return sum(times.answered for times in self.kinds.values())

    @property
    def per_second(self) -> float:
        return self.answered / self.seconds


class Tape(Protocol):
    """A prepared sequence of requests that can be sent at full speed."""

    def play(self, ports: Sequence[int], seconds: float = 0.0, begin: float = 0.0) -> PlayResult:
        """Send the prepared requests in a loop for `seconds`, starting at the fraction `begin` of the sequence.

        Without `seconds`, send each request once. Raises OSError if a server does not answer.
        """
        ...


def compile_player(directory: Path) -> Path:
    """Compile player.c and return the path of the program. Raises OSError if there is no C compiler."""
    program = directory / "player"
    subprocess.run(["cc", "-O2", "-o", program, Path(__file__).with_suffix(".c"), "-lm"], check=True)
    return program


class RequestTape:
    """A prepared sequence of encoded requests, which the load generator player.c sends. All replies are checked for
    errors, and every 251st is compared with the expected text.
    """

    def __init__(
        self,
        program: Path,
        protocol: str,
        requests: Iterable[TapeRequest],
        *,
        connections: int,
        pipeline: int = 1,
        rate: float = 0.0,
        is_random: bool = False,
        greeting: str = "",
    ) -> None:
        """`program` comes from `compile_player`, and reads a temporary file. `protocol` is http, grpc, redis,
        or waitaof, which is redis with a WAITAOF after each pipeline that writes. With a `rate`, that many requests are
        sent per second; with `is_random`, at random times, and with half of the connections reserved for writes.
        `greeting` is sent first on each connection. With grpc, `connections` is the number of concurrent
        calls, which share one connection per port.
        """
        self._program = program
        self._options = (protocol, connections, pipeline, f"~{rate}" if is_random else rate, greeting)
        all_requests = list(requests)
        self._expected = [request.expected for request in all_requests]
        entries, at = array("I", [len(all_requests)]), 0
        for request in all_requests:
            entries.extend((at, request.kind | request.is_part << 16 | request.is_write << 24))
            at += len(request.text)
        entries.extend((at, 0))
        self._file = NamedTemporaryFile()  # noqa: SIM115
        self._file.write(entries)
        self._file.writelines(request.text for request in all_requests)
        self._file.flush()

    def play(self, ports: Sequence[int], seconds: float = 0.0, begin: float = 0.0) -> PlayResult:
        output, busy = _run([self._program, self._file.name, *self._options, seconds, begin, *ports])
        at, faults = 0, []
        while True:
            number, size = _HEAD.unpack_from(output, at)
            answer = output[at + _HEAD.size : at + _HEAD.size + size]
            at += _HEAD.size + size
            if number == _RESULT:
                break
            if self._expected[number] not in answer:
                faults.append(f"a wrong answer: {answer[:_SHOWN_BYTES]!r}")
        return _parse_result(json.loads(answer), faults, busy)


class CallTape:
    """A prepared sequence of calls of a Python client, which client_player.py makes in a separate process. Every result
    is verified.
    """

    def __init__(self, calls: Sequence[TapeCall], concurrency: int, vaultdb: Path | None) -> None:
        """`vaultdb` is the checkout whose Python client makes the calls, or None to use redis-py instead."""
        self._options = ("redis" if vaultdb is None else "vaultdb", concurrency)
        self._environment = os.environ | ({} if vaultdb is None else {"PYTHONPATH": str(vaultdb)})
        self._file = NamedTemporaryFile("w")  # noqa: SIM115
        json.dump(calls, self._file)
        self._file.flush()

    def play(self, ports: Sequence[int], seconds: float = 0.0, begin: float = 0.0) -> PlayResult:
        script = Path(__file__).parent / "client_player.py"
        line = [sys.executable, "-P", script, self._file.name, *self._options, seconds, begin, *ports]
        output, busy = _run(line, self._environment)
        return _parse_result(json.loads(output), [], busy)


def _run(line: Sequence[Any], environment: Mapping[str, str] | None = None) -> tuple[bytes, float]:
    """Run a load generator. Return its output, and the busy share of the cores that this process may use."""
    psutil.cpu_percent(percpu=True)  # The next call reports the time since this one.
    done = subprocess.run([str(part) for part in line], capture_output=True, env=environment)
    percents = psutil.cpu_percent(percpu=True)
    if done.returncode:
        raise OSError(done.stderr.decode().strip())
    if len(cores := os.sched_getaffinity(0)) < len(percents):
        percents = [percent for core, percent in enumerate(percents) if core in cores] or percents
    return done.stdout, sum(percents) / len(percents) / 100


def _parse_result(found: dict[str, Any], faults: list[str], busy: float) -> PlayResult:
    if found["failed"]:
        faults = [f"{found['failed']:,} requests failed: {found['failure'][:_SHOWN_BYTES]}", *faults]
    kinds = {int(kind): Latencies(*times) for kind, times in found["kinds"].items()}
    return PlayResult(kinds, found["seconds"], found["all"], faults, busy)
