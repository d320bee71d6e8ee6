"""A TypeScript client that is generated from a node's /openapi.json. `make test-long` installs the tools."""

from __future__ import annotations

import shutil
import sys
import tempfile
from collections.abc import Iterator
from functools import cache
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


@cache
def compiled_client(document: bytes, parent: Path) -> Path:
    """Generate and compile a client once for each distinct document, and return its directory."""
    directory = Path(tempfile.mkdtemp(dir=parent))
    for name in ("package.json", "transfer.ts"):
        shutil.copy(Path(__file__).parent / "typescript" / name, directory)
    (directory / "node_modules").symlink_to(MODULES)
    (directory / "openapi.json").write_bytes(document)
    run(MODULES / ".bin" / "openapi-typescript", "openapi.json", "--output", "vaultdb.ts", cwd=directory)
    run(
        MODULES / ".bin" / "tsc",
        "--strict",
        "--skipDefaultLibCheck",
        "--module",
        "nodenext",
        "transfer.ts",
        cwd=directory,
    )
    return directory


def test_a_generated_client_compiles_strictly_and_runs_a_transaction(
    node: LocalCluster, tmp_path_factory: pytest.TempPathFactory
) -> None:
    directory = compiled_client(node.request(0, "GET", "/openapi.json").body, tmp_path_factory.getbasetemp())
    program = f"import {{ main }} from './transfer.js'; await main('http://{node.host}:{node.base_port}')"
    assert run("node", "--input-type=module", "--eval", program, cwd=directory, NO_COLOR="1").splitlines() == [
        "true 70 false",
        "true 70 true",
        "false 70 false",
        "out_of_range rejected 70",
        "70,30,paid",
        "70,100",
        f"{node.host} {node.base_port}",
    ]
