"""Interrupts each public operation, and checks that the exception arrives and that the client is intact.

CI tries a seeded sample of the points, and `make test-release` tries all of them.
"""

from __future__ import annotations

import asyncio
import gc
import inspect
import itertools
import random
import re
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from pathlib import Path

import pytest
from opentelemetry.sdk.trace import TracerProvider

import vaultdb.client
from tests.client.interrupts import scenarios
from tests.client.interrupts.injection import Cancellations, Signals
from tests.client.transports import AsyncNativeOnlyPool, NativeOnlyPool, know_no_ports, know_ports, use_transport
from tests.patient import PatientCluster
from tests.processes import PATIENCE_S, wait_until
from vaultdb import AsyncClient, Client
from vaultdb.client import BYTES, JSON, Lease
from vaultdb.client._core.reading import ranges
from vaultdb.client._core.revisions import history
from vaultdb.client._core.runtime.tracing import Observer
from vaultdb.client._core.sending import executor
from vaultdb.errors import BadRequest, Conflict, Undecided, VaultError

pytestmark = [pytest.mark.system, pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")]

SAMPLE = 5
_DATA = {"Codec", "Key", "Operand", "PendingResult", "TextFile"}
"""Classes that own no connection and no shared state, like those in values.py and requests.py."""
_UNGUARDED = {"_BlockingBlock.__exit__", "Consumer.__enter__", "Consumer.__exit__", "Consumer.close"}
"""An exception at the start of these comes before any `try`. A lease then expires instead of being revoked."""
_tried = {}
"""Most points are shared by many operations, so those that an earlier test has tried come last."""
_numbers = itertools.count()


def _blocking_scenarios():
    source = re.sub(r"\b(async |await |a(?=next\())", "", Path(scenarios.__file__).read_text())
    exec(compile(source, scenarios.__file__, "exec"), names := {"__name__": scenarios.__name__})
    return names["SCENARIOS"]


BLOCKING = _blocking_scenarios()


class Interrupt(BaseException):
    """Stands for KeyboardInterrupt and gevent.Timeout."""


_ERROR_TYPES = [Interrupt, TimeoutError]


class Trial:
    """One run of a scenario. As a context manager, it interrupts the block, and expects the exception from it."""

    codec = JSON

    def __init__(self, program, point):
        self.other, self.key = program.other, f"{next(_numbers)}/"
        self.injector = (Cancellations if program.fault == "cancel" else Signals)(point, self._act)
        self.handler_calls, self.released = [], []
        self._program = program
        self._error_type = random.Random(self.key).choice(_ERROR_TYPES)
        self._expected = {"raise": self._error_type, "cancel": asyncio.CancelledError, "call": None}[program.fault]

    def _act(self):
        if self._expected:
            raise self._expected("interrupted")
        client, key = self._program.client, "handled/" + self.key
        client.transact(lambda tx: tx.put(key, (tx.get(key) or 0) + 1))
        assert (self.other.get(key), client.increment(key)) == (1, 2)
        for call in self.handler_calls:
            with suppress(BadRequest):
                call()

    def __enter__(self):
        gc.disable()  # A collection would run the finalizers of other trials.
        self.injector.start(sys._getframe(1))

    def __exit__(self, kind, *_):
        self.injector.stop()
        gc.enable()
        assert kind is (self._expected if self.injector.has_acted else None)
        if kind is asyncio.CancelledError:
            asyncio.current_task().uncancel()
        return True

    def untraced(self, call):
        with ThreadPoolExecutor(1) as pool:
            self.injector.has_acted, has_acted = True, self.injector.has_acted
            pool.submit(call).result()
        self.injector.has_acted = has_acted

    def expect_release(self, key):
        self.released.append(key)


class Program:
    """A client that goes through all trials of a scenario."""

    def __init__(self, address, kind, fault, is_native, monkeypatch):
        self.fault, self.loop = fault, asyncio.new_event_loop()
        self.client, self.other = kind(address, codec=JSON), Client(address, codec=JSON)
        self.sent, self.leases = [], []
        (know_ports if is_native else know_no_ports)(self.client)
        if is_native:
            use_transport(self.client, NativeOnlyPool() if kind is Client else AsyncNativeOnlyPool())
        send, create = self.client._transport.send, Lease.__init__
        self.client._transport.send = lambda *step: self.sent.append(step) or send(*step)
        monkeypatch.setattr(Lease, "__init__", lambda lease, *rest: create(lease, *rest) or self.leases.append(lease))

    def close(self):
        self.finish(self.client.close())
        for task in asyncio.all_tasks(self.loop):
            task.cancel()
        self.finish(self.loop.shutdown_asyncgens())
        self.loop.close()
        self.other.close()

    def finish(self, result):
        async def wait():
            return await result

        return self.loop.run_until_complete(wait()) if inspect.isawaitable(result) else result

    def run(self, scenario, point):
        trial = Trial(self, point)
        self.sent.clear(), self.leases.clear()
        try:
            running = scenario(trial, self.client, trial.key)
            self.finish(trial.injector.drive(running) if self.fault == "cancel" else running)
            self._check_writes(trial.key)
            self._check_leases(trial, point)
        except BaseException as error:
            error.add_note(f"The call was interrupted at {point}.")
            raise
        return trial.injector

    def _check_writes(self, key):
        """Check that the key can be written, and that no earlier write overwrites it, however late that arrives."""
        client, earlier = self.client, [step for step in self.sent if step[2] and repr(key) in repr(step[1])]

        async def add_later(tx):
            tx.put(key, await tx.get(key) + 1)

        self.finish(client.put(key, 100))
        self.finish(client.transact((lambda tx: tx.put(key, tx.get(key) + 1)) if type(client) is Client else add_later))
        for port, request, write_id, _ in earlier[-2:]:
            with suppress(VaultError):
                self.other._transport.send(port.node.http, request, write_id, PATIENCE_S)
        assert self.finish(client.get(key)) == self.other.get(key) == 101

    def _check_leases(self, trial, point):
        def is_ended():
            if any(lease.is_held for lease in self.leases):
                gc.collect()
                self.finish(asyncio.sleep(0))
            return not any(lease.is_held for lease in self.leases)

        wait_until(is_ended, "no lease is renewed")
        may_expire = (
            self.fault == "raise"
            and point is not None
            and (
                type(self.client) is AsyncClient
                or point[0] == "Client.consume"
                or (point[0] in _UNGUARDED and point[1] == "start")
            )
        )
        if not may_expire:
            wait_until(lambda: not self.other.using(codec=BYTES).get_many(trial.released), "the leases are revoked")


@pytest.fixture(scope="module")
def own_address():
    """The address of a node that keeps its history, unlike the one that the other client tests share."""
    with PatientCluster(1) as running:
        yield f"127.0.0.1:{running.base_port}"


@pytest.fixture
def sweep(request, monkeypatch):
    """Runs the trials of a scenario, over HTTP on an in-memory node, or on the Redis port of a real one."""
    monkeypatch.setattr(executor, "ATTEMPT_TIMEOUT_S_MIN", PATIENCE_S)
    monkeypatch.setattr(ranges, "_page_limit", lambda remaining: min(remaining or 2, 2))
    monkeypatch.setattr(history, "_PAGE_ROWS", 2)

    def sweep(scenario, kind, fault, is_native, *, is_complete):
        is_native |= "disk_usage" in request.node.name  # An in-memory node has no disk.
        address = (
            request.getfixturevalue("own_address") if is_native else request.getfixturevalue("memory_node").address
        )
        before, tried = set(threading.enumerate()), _tried.setdefault((kind, fault, is_native), set())
        with closing(Program(address, kind, fault, is_native, monkeypatch)) as program:
            program.other.delete_range(everything=True)
            program.other.using(timeout_s=PATIENCE_S).history("any")  # This waits for the purges of earlier tests.
            program.run(scenario, None)  # This connects, and loads modules.
            points = program.run(scenario, None).points
            random.Random(1).shuffle(points)
            points.sort(key=tried.__contains__)
            count = SAMPLE + is_complete * len({*points} - tried)
            reached = [*itertools.islice((one for one in points if program.run(scenario, one).has_acted), count)]
            assert reached
            if fault != "cancel":
                tried.update(reached)

        def have_ended():
            if left := [one for one in set(threading.enumerate()) - before if one.name.startswith("vaultdb")]:
                gc.collect()
            return not left

        wait_until(have_ended, "the client's threads have ended")

    return sweep


def shared_batch(trial, client, key):
    """The interrupted thread sends the writes of two others, which have had to wait."""
    queue = client._batcher._state.queues("writes", client._calls.timeout_s)
    queue.in_flight |= {-1: None, -2: None}
    with ThreadPoolExecutor(2) as pool:
        others = [pool.submit(client.increment, key + name) for name in "ab"]
        wait_until(lambda: len(queue.waiting) >= 2 or any(one.done() for one in others), "the writes are queued")
        del queue.in_flight[-1], queue.in_flight[-2]
        with trial:
            client.increment(key)
    for name, other in zip("ab", others, strict=True):
        assert isinstance(other.exception(), Undecided | None)
        assert client.increment(key + name) in ((1, 2) if other.exception() else (2,))


@pytest.mark.long
def test_the_error_of_a_handlers_own_call_does_not_reach_other_threads(own_address, monkeypatch):
    with closing(Program(own_address, Client, "raise", False, monkeypatch)) as program:
        program.client.put("warm", 1)
        points = program.run(shared_batch, None).points
        monkeypatch.setattr(f"{__name__}._ERROR_TYPES", [Conflict])
        late = [one for one in points if one[0] in ("BlockingConnection.receive", "ReadRouter.answered")]
        assert any([program.run(shared_batch, point).has_acted for point in late])  # noqa: C419


async def shared_batch_of_tasks(trial, client, key):
    others = asyncio.gather(*(client.increment(key + name) for name in ("a", "b", "c", "", "")))
    with trial:
        await client.increment(key)
    assert (await others)[:3] == [1, 1, 1]


CASES = [
    pytest.param(scenario, kind, fault, id=f"{kind.__name__}-{fault}-{operations.split()[0]}")
    for kind, table, faults in (
        (Client, BLOCKING | {"shared": shared_batch}, ("raise", "call")),
        (AsyncClient, scenarios.SCENARIOS | {"shared": shared_batch_of_tasks}, ("raise", "cancel")),
    )
    for fault in faults
    for operations, scenario in table.items()
]


def test_every_public_operation_has_a_scenario():
    operations = set()
    for name in set(vaultdb.client.__all__) - _DATA:
        kind = getattr(vaultdb.client, name)
        if inspect.isclass(kind) and not kind.__module__.endswith(("values", "requests")):
            owner = name.removeprefix("Async").replace("Lock", "Lease")
            methods = [re.sub("__a?next__", "next", one) for one, _ in inspect.getmembers(kind, inspect.isfunction)]
            operations |= {f"{owner}.{method}" for method in methods if not method.startswith("_")}
    assert operations == set(" ".join(scenarios.SCENARIOS).split())


@pytest.mark.long
@pytest.mark.parametrize(("scenario", "kind", "fault"), CASES)
def test_a_sample_of_the_points(sweep, request, scenario, kind, fault):
    sweep(scenario, kind, fault, random.Random(request.node.name).random() < 0.25, is_complete=False)


@pytest.mark.long
@pytest.mark.parametrize(
    ("scenario", "kind", "fault"), [one for one in CASES if one.id.endswith((".put", ".transact", ".lock", "shared"))]
)
def test_a_sample_of_the_points_with_tracing(sweep, monkeypatch, scenario, kind, fault):
    provider = TracerProvider(shutdown_on_exit=False)
    monkeypatch.setattr(Observer, "__init__", lambda observer: observer.start_tracing(provider))
    sweep(scenario, kind, fault, False, is_complete=False)


@pytest.mark.long
@pytest.mark.release
@pytest.mark.timeout(1_200)  # A case can take minutes. This also makes the file, which is the longest, start first.
@pytest.mark.parametrize("is_native", [False, True], ids=["http", "native"])
@pytest.mark.parametrize(("scenario", "kind", "fault"), CASES)
def test_all_points(sweep, scenario, kind, fault, is_native):
    sweep(scenario, kind, fault, is_native, is_complete=True)
