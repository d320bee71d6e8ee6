"""A TypeScript client that is generated from a node's /openapi.json. `make test-long` installs the tools."""

from __future__ import annotations

import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from bench.harness.cluster import LocalCluster
from tests.packaging.environments import run
from tests.patient import PatientCluster

MODULES = Path(sys.prefix) / "typescript" / "node_modules"

pytestmark = [
    pytest.mark.system,
    pytest.mark.long,
    pytest.mark.skipif(not MODULES.exists(), reason="`make test-long` installs TypeScript, if there is npm"),
]


@pytest.fixture(params=["true", "false"], ids=["fast path", "flask"])
def node(request: pytest.FixtureRequest) -> Iterator[LocalCluster]:
    with PatientCluster(1, settings={"api.fast_path": request.param}) as cluster:
        yield cluster


def test_a_generated_client_compiles_strictly_and_runs_a_transaction(node: LocalCluster, tmp_path: Path) -> None:
    for name in ("package.json", "transfer.ts"):
        shutil.copy(Path(__file__).parent / "typescript" / name, tmp_path)
    (tmp_path / "node_modules").symlink_to(MODULES)
    (tmp_path / "openapi.json").write_bytes(node.request(0, "GET", "/openapi.json").body)
    run(MODULES / ".bin" / "openapi-typescript", "openapi.json", "--output", "vaultdb.ts", cwd=tmp_path)
    run(MODULES / ".bin" / "tsc", "--strict", "--module", "nodenext", "transfer.ts", cwd=tmp_path)
    program = f"import {{ main }} from './transfer.js'; await main('http://{node.host}:{node.base_port}')"
    assert run("node", "--input-type=module", "--eval", program, cwd=tmp_path, NO_COLOR="1").splitlines() == [
        "true 70 false",
        "true 70 true",
        "false 70 false",
        "out_of_range rejected 70",
        "70,30,paid",
        "70,100",
        f"{node.host} {node.base_port}",
    ]
