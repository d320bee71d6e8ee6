"""A FastAPI service that has only the client's wheel stores models, passes mypy, and traces a failover."""

from __future__ import annotations

import json
import shutil
import socket
import subprocess
import sys
import uuid
from decimal import Decimal
from pathlib import Path
from typing import Any

import httpx
import pytest

from bench.harness.cluster import kill_now
from tests.packaging.environments import BUILD, PIP, Environment, copy_of_source, run
from tests.patient import PatientCluster
from tests.processes import PATIENCE_S, wait_until

pytestmark = [pytest.mark.system, pytest.mark.long, pytest.mark.ci]

PRICE = "187.440000000000000001"


@pytest.fixture(scope="module")
def service(tmp_path_factory: pytest.TempPathFactory) -> Environment:
    directory = tmp_path_factory.mktemp("service")
    source = copy_of_source(directory / "source")
    run(*PIP, "wheel", *BUILD, "--no-deps", source / "packaging" / "client", cwd=directory)
    environment = Environment(directory / "environment")
    environment.install(next(directory.glob("vaultdb_client-*.whl")))
    shutil.copy(Path(__file__).with_name("fill_service.py"), environment.programs)
    assert "vaultdb-client" in environment.run("python", "-c", "import vaultdb; print(vaultdb.__file__)")
    return environment


def test_the_service_passes_mypy(service: Environment) -> None:
    python = f"--python-executable={service.programs / 'python'}"
    run(sys.executable, "-m", "mypy", "--strict", python, "fill_service.py", cwd=service.programs)


def test_the_traces_of_the_service_show_the_death_of_a_leader(service: Environment, tmp_path: Path) -> None:
    output, fills = tmp_path / "spans", []

    def book() -> dict[str, Any]:
        """Store a fill, and return the span of its write."""
        fills.append({"id": str(uuid.uuid4()), "side": "buy", "price": PRICE, "time": "2026-01-02T10:31:58-05:00"})
        http.post("/fills", json=fills[-1]).raise_for_status()
        spans = map(json.loads, output.read_text().rpartition("\n")[0].splitlines())
        return [span for span in spans if span["name"] == "put"][-1]

    with PatientCluster(3) as cluster, socket.create_server(("127.0.0.1", 0)) as listener, output.open("w") as file:
        ports = [cluster.ports(node)["http"] for node in range(3)]
        server = subprocess.Popen(
            [
                service.programs / "python",
                "-m",
                "uvicorn",
                f"--fd={listener.fileno()}",
                "--no-access-log",
                "fill_service:app",
            ],
            cwd=service.programs,
            env={"VAULTDB_NODES": ",".join(f"127.0.0.1:{port}" for port in ports)},
            pass_fds=[listener.fileno()],
            stdout=file,
        )
        try:
            url = f"http://127.0.0.1:{listener.getsockname()[1]}"
            with httpx.Client(base_url=url, timeout=PATIENCE_S, trust_env=False) as http:
                assert http.get("/health").json() is True
                leader = cluster.leader_of_all()

                def writes_to_leader() -> bool:
                    nonlocal leader
                    leader = cluster.leader_of_all()
                    return book()["attributes"]["server.port"] == ports[leader]

                for _ in range(21):  # The client looks for the leader after its first calls.
                    book()
                wait_until(writes_to_leader, "the service writes to the leader")
                kill_now(cluster.pids(leader))
                span = book()
                assert ports[leader] in {event["attributes"]["server.port"] for event in span["events"]}
                assert span["attributes"]["server.port"] != ports[leader]
                assert span["attributes"]["db.system.name"] == "vaultdb"
                assert http.get(f"/fills/{fills[-1]['id']}").json() == fills[-1]
                assert Decimal(http.get("/total").json()) == len(fills) * Decimal(PRICE)
        finally:
            server.kill()
            server.wait()
    assert PRICE not in output.read_text()
