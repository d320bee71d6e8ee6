"""Both packages work with the lowest versions that they allow. `make test-release` installs those."""

from __future__ import annotations

import json
import re
import sys
import tomllib
from collections.abc import Iterator
from pathlib import Path
from urllib.request import urlopen

import openpyxl
import pytest
import redis

from bench.harness.cluster import LocalCluster
from bench.harness.encrypted import CURVE, TLS, EncryptedCluster
from tests.packaging.environments import PROJECT, run
from tests.packaging.main_job import CLIENT, use_data_commands
from tests.patient import PatientCluster
from tests.processes import PATIENCE_S

PYTHON, CLIENT_PYTHON = (Path(sys.prefix) / name / "bin" / "python" for name in ("lowest", "lowest-client"))
installed = pytest.mark.skipif(
    not (PYTHON.exists() and CLIENT_PYTHON.exists()), reason="`make test-release` installs the lowest versions"
)


@pytest.mark.parametrize(
    ("project", "extras", "lock"),
    [
        ("pyproject.toml", ["archive", "xlsx"], "requirements/lowest.lock"),
        ("packaging/client/pyproject.toml", ["msgpack"], "requirements/lowest-client.lock"),
    ],
)
def test_the_locked_versions_are_the_lower_bounds(project: str, extras: list[str], lock: str) -> None:
    def versions(pattern: str, text: str) -> dict[str, str]:
        return {name: re.sub(r"(\.0)+$", "", version) for name, version in re.findall(pattern, text, re.MULTILINE)}

    declared = tomllib.loads((PROJECT / project).read_text(encoding="utf-8"))["project"]
    requirements = [
        *declared["dependencies"],
        *(one for name in extras for one in declared["optional-dependencies"][name]),
    ]
    bounds = versions(r"^([\w-]+)>=([\d.]+)", "\n".join(requirements))
    locked = versions(r"^([\w-]+)==([\d.]+)", (PROJECT / lock).read_text(encoding="utf-8"))
    assert len(bounds) == len(requirements), "every requirement needs a lower bound"
    assert {name: locked.get(name) for name in bounds} == bounds, "run `make lock`"


class LowestCluster(PatientCluster):
    def command(self, *arguments: str) -> list[str]:
        _python, *rest = super().command(*arguments)
        return [str(PYTHON), *rest]


class LowestEncryptedCluster(LowestCluster, EncryptedCluster):
    pass


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    with LowestCluster(3) as running:
        yield running


@pytest.mark.system
@pytest.mark.long
@installed
class TestMainJob:
    def test_http_and_the_monitor(self, cluster: LocalCluster) -> None:
        assert cluster.put(0, "price", "100.5").status == 200
        assert cluster.get(1, "price") == "100.5"
        for path in ("/", "/openapi.json", "/status", "/metrics", "/cluster/health", "/keys"):
            assert cluster.request(2, "GET", path).status == 200, path
        refused = cluster.request(0, "POST", "/cluster/leader", json.dumps({"id": "one"}).encode())
        assert (refused.status, refused.json["field"]) == (400, "id")
        with urlopen(f"http://{cluster.host}:{cluster.monitor_port}/", timeout=PATIENCE_S) as page:
            assert b"VaultDB" in page.read()

    def test_the_redis_protocol(self, cluster: LocalCluster) -> None:
        with redis.Redis(cluster.host, cluster.ports(0)["native"], socket_timeout=PATIENCE_S) as client:
            client.hset("order", mapping={"size": 3})
            assert (
                client.eval("return cmsgpack.unpack(cmsgpack.pack(redis.call('HGET', KEYS[1], 'size')))", 1, "order")
                == b"3"
            )

    def test_the_client_package(self, cluster: LocalCluster, tmp_path: Path) -> None:
        program = f"address = '{cluster.host}:{cluster.base_port}'\n{CLIENT}"
        run(CLIENT_PYTHON, "-c", program, cwd=tmp_path, PYTHONPATH=str(PROJECT))

    def test_the_commands(self, cluster: LocalCluster, tmp_path: Path) -> None:
        def vaultdb(*arguments: str) -> str:
            return run(*cluster.command(*arguments), cwd=tmp_path, XDG_CACHE_HOME=str(tmp_path / "cache"))

        use_data_commands(vaultdb, tmp_path)
        workbook = openpyxl.Workbook()
        for row in (("key", "value"), ("sheet/a", "one")):
            workbook.active.append(row)
        workbook.save(tmp_path / "keys.xlsx")
        vaultdb("import", "keys.xlsx")
        assert cluster.get(0, "sheet/a") == "one"

    def test_new_certificates_and_encryption(self) -> None:
        cluster = LowestEncryptedCluster(1, files=TLS | CURVE)
        cluster.launch("config", "keys")
        with cluster:
            cluster.launch("put", "price", "100.5")
            assert cluster.get(0, "price") == "100.5"
