"""`vaultdb bench` reports correct statistics and deletes its keys afterwards."""

from __future__ import annotations

import asyncio
import itertools
import json
import math
import os
import signal
import subprocess
import sys
from typing import Any

import pytest

from tests.cli.data.test_commands import output_of, run
from vaultdb import AsyncClient, Client
from vaultdb.cli.console import exit_on_termination
from vaultdb.cli.data import load_generator
from vaultdb.cli.data.load_generator import OVERLOAD, WORKLOADS, BenchRunner, BenchSettings, CallLatencies
from vaultdb.errors import Unavailable
from vaultdb.runtime.clock import NS_PER_MS


def test_percentiles_cover_all_calls() -> None:
    durations = CallLatencies()
    for ms in range(1, 1001):
        durations.add(ms * NS_PER_MS)
    for percent in (50, 90, 99, 99.9):
        assert durations.percentile_ms(percent) == pytest.approx(10 * percent, rel=0.011)
    assert math.isnan(durations.percentile_ms(99.99)), "there are too few"
    durations.failed["unavailable"] += 11
    assert durations.percentile_ms(99) == math.inf, "who was not answered waits for ever"
    assert durations.percentile_ms(90) < 1000


class StallingClient(AsyncClient[bytes]):
    """A fake client whose puts block until `together` of them are waiting, and whose gets always fail."""

    def __init__(self, together: int) -> None:
        super().__init__("127.0.0.1:1")
        self._concurrency = together
        self._waiting = 0
        self._resume = asyncio.Event()

    async def put_many(self, *_: Any, **__: Any) -> int:
        return 1

    async def delete_range(self, *_: Any, **__: Any) -> int:
        return 0

    async def put(self, *_: Any, **__: Any) -> int:
        self._waiting += 1
        if self._waiting == self._concurrency:
            self._resume.set()
        await self._resume.wait()
        return 1

    async def get(self, *_: Any, **__: Any) -> bytes:
        raise Unavailable("nobody is there")


def plan(**options: Any) -> BenchSettings:
    return BenchSettings(**{"seconds": 0.2, "calls": 1, "rate": 1_000, "keys": 1, "size": 1, "reads": 0.5, **options})


def test_an_open_loop_counts_from_when_a_call_was_due(monkeypatch: pytest.MonkeyPatch) -> None:
    """The first of 200 calls takes 100 ms, and delays those that are due in the meantime. A closed loop would report
    only one slow call.

    Planted bug: latency is measured from when a call actually starts.
    """
    monkeypatch.setattr(load_generator, "IN_FLIGHT_MAX", 1)
    monkeypatch.setattr(load_generator, "_LATE_NS_MAX", 600_000 * NS_PER_MS)
    with BenchRunner(StallingClient(201), "b/", plan()) as bench:
        client: Any = bench._client

        async def resume_later() -> None:
            while not client._waiting:
                await asyncio.sleep(0)
            await asyncio.sleep(0.105)
            client._resume.set()

        resume_task = bench._runner.get_loop().create_task(resume_later())
        durations = bench._runner.run(bench._run("put", 0.2)).kinds["put"]
        assert resume_task.done()
    assert durations.longest_ns >= 99 * NS_PER_MS
    assert durations.percentile_ms(75) >= 49


def test_calls_that_could_not_start_count_as_failed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(
        load_generator, "_LATE_NS_MAX", 600_000 * NS_PER_MS
    )  # A busy machine must still begin 900 calls.
    with BenchRunner(StallingClient(901), "b/", plan(rate=100_000)) as bench:
        client: Any = bench._client

        async def resume_after_the_run() -> None:
            while len(bench._in_flight) < 900:
                await asyncio.sleep(0)
            await asyncio.sleep(0.25)
            client._resume.set()

        resume_task = bench._runner.get_loop().create_task(resume_after_the_run())
        durations = bench._runner.run(bench._run("put", 0.2)).kinds["put"]
        assert resume_task.done()
    assert (durations.answered, dict(durations.failed)) == (900, {OVERLOAD: 20_000 - 900})
    assert durations.percentile_ms(90) == math.inf


def test_failures_are_counted_by_their_code(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(load_generator, "monotonic_ns", itertools.count(0, 10_000).__next__)
    with BenchRunner(StallingClient(1), "b/", plan(rate=None, seconds=0.01)) as bench:
        kinds = bench.measure("mixed").kinds
    assert kinds["mixed-get"].failed.keys() == {"unavailable"}
    assert kinds["mixed-put"].answered > 0


def test_a_new_key_is_read_once_all_before_it_are_there() -> None:
    """Planted bug: a key can be chosen for reading as soon as its own write is acknowledged."""
    with BenchRunner(StallingClient(2), "b/", plan(keys=10)) as bench:

        async def insert_two() -> list[int]:
            first = asyncio.ensure_future(bench._insert())
            await asyncio.sleep(0)
            await bench._insert()  # This insert finishes before the first one.
            found = [bench._keys]
            await first
            return [*found, bench._keys]

        assert bench._runner.run(insert_two()) == [10, 12]


@pytest.mark.long
@pytest.mark.system
def test_the_workloads_of_ycsb(address: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("VAULTDB_NODES", address)
    options = [part for name in "ABCDEF" for part in ("--workload", name)]
    result = json.loads(output_of("bench", *options, "--seconds", "0.2", "--calls", "8", "--keys", "20", "--json"))
    names = "A-read A-update B-read B-update C-read D-read D-insert E-scan E-insert F-read F-modify"
    assert [one["workload"] for one in result["workloads"]] == names.split()
    assert {one["failed"] for one in result["workloads"]} == {0}
    assert all(one["calls_per_s"] for one in result["workloads"] if one["workload"] in ("A-read", "A-update", "E-scan"))
    assert result["distribution"] == "zipfian"
    with Client(address) as client:
        assert client.snapshot().values == {}


@pytest.mark.long
@pytest.mark.system
def test_a_cluster_is_measured_and_left_as_it_was(address: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("VAULTDB_NODES", address)
    monkeypatch.setattr(load_generator, "_LATE_NS_MAX", 600_000 * NS_PER_MS)
    others = {"a": b"1", "vaultdb-bench": b"2", "vaultdb-bench/zz": b"3"}
    with Client(address) as client:
        client.put_many(others)
        lines = output_of("bench", "--seconds", "0.1", "--calls", "8", "--keys", "20").splitlines()
        names = [line.split()[0] for line in lines[3:]]
        assert names == [*WORKLOADS[:-1], "mixed-get", "mixed-put"]
        result = json.loads(output_of("bench", "put", "--seconds", "0.1", "--rate", "100", "--json"))
        (put,) = result["workloads"]
        assert put["failed"] == 0
        assert put["calls_per_s"] > 0
        assert client.snapshot().values == others
    assert run("bench", "--size", "1000000").exit_code == 2


def test_without_a_cluster_it_prints_a_one_line_error() -> None:
    result = run("bench", "--nodes", "127.0.0.1:1", "--timeout", "0.1")
    assert (result.exit_code, result.stdout, result.stderr.count("\n")) == (1, "", 1)


@pytest.mark.long
@pytest.mark.system
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
@pytest.mark.parametrize("loop", [[], ["--rate", "500"]], ids=["closed", "open"])
def test_an_interrupted_run_leaves_nothing_behind(address: str, number: signal.Signals, loop: list[str]) -> None:
    """Planted bug: the calls in flight keep running while the keys are deleted."""
    command = [sys.executable, "-m", "vaultdb.cli", "bench", "put", "--seconds", "600", "--nodes", address, *loop]
    with Client(address) as client, subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        assert process.stdout.readline(), "it says what it will do once the keys are loaded"
        assert client.snapshot("vaultdb-bench/").values
        os.kill(process.pid, number)
        assert process.wait(60) == 128 + number
        assert client.snapshot().values == {}


def test_a_signal_does_not_interrupt_a_callback_of_the_loop() -> None:
    steps = []

    async def work() -> None:
        signal.raise_signal(signal.SIGTERM)
        steps.append("finished")
        await asyncio.Event().wait()

    with pytest.raises(SystemExit, match="143"), exit_on_termination(BenchRunner.exit):
        asyncio.run(work())
    assert steps == ["finished"]
