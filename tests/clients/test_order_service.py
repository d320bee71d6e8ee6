"""Runs examples/order_service.py under real web servers and Celery, while the cluster's leader is killed.

`make tools` installs the servers in a separate environment.
"""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from itertools import count
from pathlib import Path
from typing import Any

import httpx
import pytest

from bench.harness.cluster import ROOT
from tests.api.resp import redis_server
from tests.patient import PatientNodes
from tests.processes import PATIENCE_S, wait_until
from vaultdb import Client
from vaultdb.client import JSON

SERVERS = Path(sys.prefix) / "servers"
WORKERS = 4
UWSGI = f"uwsgi --http-socket {{socket}} --processes {WORKERS} --module"
GUNICORN = f"gunicorn --bind {{socket}} --workers {WORKERS} --timeout 0 --no-control-socket"
SERVICE = "examples.order_service:app"
LIMIT = 10**12

pytestmark = [
    pytest.mark.system,
    pytest.mark.long,
    pytest.mark.skipif(not (SERVERS / "stamp").exists(), reason="`make tools` installs the servers"),
]


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Iterator[PatientNodes]:
    with PatientNodes(3) as running:
        monkeypatch.setenv("VAULTDB_NODES", ",".join(f"{running.host}:{running.base_port + n}" for n in range(3)))
        with Client(codec=JSON, timeout_s=PATIENCE_S) as client:
            client.put("desk/limit", LIMIT)
        yield running


@contextmanager
def started(command: str, *inherited: int) -> Iterator[None]:
    program, *arguments = command.split()
    with subprocess.Popen(
        [SERVERS / "bin" / program, *arguments], cwd=ROOT, stdin=subprocess.DEVNULL, pass_fds=inherited, process_group=0
    ) as process:
        try:
            yield
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


@contextmanager
def served(command: str) -> Iterator[httpx.Client]:
    """Start a web server on a socket that already listens, so that requests wait until it is ready."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        url = f"http://127.0.0.1:{listener.getsockname()[1]}"
        with started(command.format(socket=f"fd://{listener.fileno()}"), listener.fileno()):
            listener.close()
            with httpx.Client(
                base_url=url, headers={"Connection": "close"}, timeout=PATIENCE_S, trust_env=False
            ) as http:
                yield http


class Trader:
    """Sends orders for one symbol. Their quantities all differ, which reveals a reply that belongs to another one."""

    def __init__(self, http: httpx.Client, route: str) -> None:
        self._http = http
        self._route = route
        self._quantities = count(1)
        self.acknowledged: set[int] = set()
        self.unknown: set[int] = set()

    def send(self, quantity: int | None = None, **parameters: Any) -> int:
        """Send a new order, or repeat the one with this quantity. Return the HTTP status."""
        quantity = quantity or next(self._quantities)
        order = {"symbol": "AAPL", "quantity": quantity}
        reply = self._http.put(f"{self._route}/{quantity}", json=order, params=parameters)
        if reply.status_code in (503, 504):
            self.unknown.add(quantity)
        else:
            # A new order would get the status 200 if the client's retry executed the transaction again.
            assert reply.status_code in ((200, 201) if quantity in self.unknown else (201,)), reply.text
            assert self._http.get(f"/orders/{quantity}").json() == order
            self.acknowledged.add(quantity)
        return reply.status_code

    def trade(self, fault: Callable[[], None] = lambda: None) -> None:
        """Keep all workers busy before, during and after the fault. Every order must be acknowledged."""
        stopped = threading.Event()

        def send_until_stopped() -> None:
            try:
                while not stopped.is_set():
                    assert self.send() == 201
            finally:
                stopped.set()

        def wait_for_orders() -> None:
            target = len(self.acknowledged) + 60
            wait_until(lambda: stopped.is_set() or len(self.acknowledged) >= target, "orders are booked")

        with ThreadPoolExecutor(2 * WORKERS) as pool:
            senders = [pool.submit(send_until_stopped) for _ in range(2 * WORKERS)]
            try:
                wait_for_orders()
                fault()
                wait_for_orders()
            finally:
                stopped.set()
        for sender in senders:
            sender.result()

    def check_that_each_order_is_booked_once(self) -> None:
        with Client(codec=JSON, timeout_s=PATIENCE_S) as client:
            _, values = client.snapshot("desk/")
        booked = {order["quantity"] for key, order in values.items() if key.startswith("desk/orders/")}
        assert self.acknowledged <= booked <= self.acknowledged | self.unknown
        assert values["desk/positions/AAPL"] == sum(booked)


@pytest.mark.parametrize(
    "server",
    [
        pytest.param(UWSGI, id="uwsgi"),
        pytest.param(f"{GUNICORN} --preload", id="gunicorn", marks=pytest.mark.release),
        pytest.param(f"{GUNICORN} --worker-class gevent", id="gevent", marks=pytest.mark.release),
    ],
)
def test_each_order_is_booked_once_although_the_leader_is_killed(cluster: PatientNodes, server: str) -> None:
    with served(f"{server} {SERVICE}") as http:
        trader = Trader(http, "/orders")
        trader.trade(lambda: cluster.kill(cluster.leader_of_all()))
        trader.check_that_each_order_is_booked_once()


def check_time_limits(cluster: PatientNodes, http: httpx.Client) -> None:
    """Freeze all nodes, so that the limits expire inside the client. Then repeat half of the interrupted orders, and
    abandon the others. The same workers must go on to book orders, also while the leader is killed.
    """
    trader = Trader(http, "/limited")
    trader.trade()
    with cluster.paused(0, 1, 2), ThreadPoolExecutor(2 * WORKERS) as pool:
        assert set(pool.map(lambda _: trader.send(limit_s=2), range(2 * WORKERS))) == {504}
    for quantity in sorted(trader.unknown)[::2]:
        assert trader.send(quantity) in (200, 201)
    trader.trade(lambda: cluster.kill(cluster.leader_of_all()))
    trader.check_that_each_order_is_booked_once()


@pytest.mark.release
def test_each_order_is_booked_once_after_gevent_timeouts(cluster: PatientNodes) -> None:
    # With one worker, the interrupted writes wait for each other in one client.
    with served(f"{GUNICORN} --workers 1 --worker-class gevent tests.clients.orders_with_gevent:app") as http:
        check_time_limits(cluster, http)


@pytest.mark.release
@pytest.mark.skipif(redis_server.PROGRAM is None, reason="needs Debian's redis-tools")
def test_each_order_is_booked_once_after_soft_time_limits_of_celery(
    cluster: PatientNodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    module = "tests.clients.orders_with_celery"
    with redis_server.redis_server() as port:  # The broker must keep running while the cluster is frozen.
        for name in ("CELERY_BROKER_URL", "CELERY_RESULT_BACKEND"):
            monkeypatch.setenv(name, f"redis://127.0.0.1:{port}")
        with (
            started(f"celery --app {module}:queue worker --concurrency {WORKERS}"),
            served(f"{GUNICORN} --preload {module}:app") as http,
        ):
            check_time_limits(cluster, http)


@pytest.mark.usefixtures("cluster")
def test_repeated_and_invalid_orders_change_nothing() -> None:
    order = {"symbol": "EUR/USD", "quantity": LIMIT}
    with served(f"{UWSGI} {SERVICE}") as http:
        assert [http.put("/orders/a", json=order).status_code for _ in range(2)] == [201, 200]
        assert http.put("/orders/a", json=order | {"quantity": -1}).status_code == 409
        assert http.put("/orders/b", json=order | {"quantity": 1}).status_code == 409
        for wrong in ({"quantity": "1"}, {"quantity": True}, {"quantity": 10**50}, {"symbol": ""}, {"price": 1}):
            assert http.put("/orders/b", json=order | wrong).status_code == 400, wrong
        assert http.get("/orders/b").status_code == 404
        assert http.get("/positions/EUR/USD").json() == {"position": LIMIT}
