"""Tests the pytest fixtures as users run them. tests/packaging/test_distributions.py checks that pytest discovers
them.
"""

from __future__ import annotations

import os
import subprocess
import sys
from importlib import metadata
from pathlib import Path

import pytest

from requirements import environment
from tests.documentation.pages import PROJECT, programs

_WITHOUT_OTHER_PLUGINS = [f"-pno:{name}" for name in ("anyio", "hypothesispytest", "schemathesis", "xdist")]
"""Importing these would take longer than the tests."""
_PYTEST = (sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "-p", "vaultdb.testing.plugin")


def outcome_of(directory: Path, *arguments: str) -> str:
    """Run pytest in `directory` and return its output. The directory is outside the project, so its settings do not
    apply.
    """
    done = subprocess.run(
        [*_PYTEST, *_WITHOUT_OTHER_PLUGINS, *arguments], cwd=directory, capture_output=True, text=True
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_the_tests_of_the_documentation_pass(tmp_path: Path) -> None:
    (tests,) = programs("docs/developing/testing.md")
    (tmp_path / "test_desk.py").write_text(tests.text)
    assert "3 passed" in outcome_of(tmp_path)


@pytest.mark.long
@pytest.mark.system
def test_the_real_node_is_shared_by_all_tests_and_emptied_for_each(tmp_path: Path) -> None:
    (tmp_path / "test_cluster.py").write_text(
        "import pytest\n"
        "from redis.backoff import ConstantBackoff\n"
        "from redis.retry import Retry\n"
        "from redis.sentinel import Sentinel\n"
        "from vaultdb import Client\n"
        "@pytest.mark.parametrize('number', range(2))\n"
        "def test_cluster(vault_cluster, vault_real_node, number):\n"
        "    assert list(vault_cluster.scan()) == []\n"
        "    assert vault_cluster.retention() == []\n"
        "    assert Client().put('a', b'') == 1\n"
        "    assert len(vault_cluster.history('a')) == 1\n"
        "    master = Sentinel([vault_real_node.redis_address]).master_for('local')\n"
        "    patient = Retry(ConstantBackoff(0.5), 200, (Exception,))\n"
        "    assert patient.call_with_retry(lambda: master.get('a'), lambda error: None) == b''\n"
        "    vault_cluster.set_retention('a')\n"
        "    print('at', vault_real_node.address)\n"
    )
    output = outcome_of(tmp_path, "-s")
    assert "2 passed" in output
    addresses = [line.split("at ")[1] for line in output.splitlines() if "at " in line]
    assert len(addresses) == 2
    assert len(set(addresses)) == 1


def test_tests_that_do_not_use_the_plugin_import_only_its_fixtures(tmp_path: Path) -> None:
    (tmp_path / "test_other.py").write_text(
        "import sys\n"
        "def test():\n"
        "    loaded = {name for name in sys.modules if name.split('.')[0] == 'vaultdb'}\n"
        "    assert loaded == {'vaultdb', 'vaultdb.testing', 'vaultdb.testing.plugin'}\n"
    )
    assert "1 passed" in outcome_of(tmp_path)


@pytest.mark.long
def test_programs_that_have_loaded_vaultdb_can_run_pytest(tmp_path: Path) -> None:
    """Guards against pytest's warning that it cannot rewrite assertions in a plugin package that is already
    imported.
    """
    installed = tmp_path / "vaultdb-1.dist-info"
    installed.mkdir()
    (installed / "METADATA").write_text("Metadata-Version: 2.1\nName: vaultdb\nVersion: 1\n")
    (installed / "entry_points.txt").write_text("[pytest11]\nvaultdb = vaultdb.testing.plugin\n")
    (installed / "RECORD").write_text("vaultdb/__init__.py,,\nvaultdb/testing/plugin.py,,\n")
    (tmp_path / "test_vault.py").write_text("def test(vault):\n    assert vault.get('a') is None\n")
    program = "import sys, vaultdb, pytest; sys.exit(pytest.main())"
    path = os.pathsep.join([str(tmp_path), str(PROJECT)])
    done = subprocess.run(
        [sys.executable, "-c", program, "-q", "-W", "error", "-p", "no:cacheprovider", *_WITHOUT_OTHER_PLUGINS],
        cwd=tmp_path,
        env={**os.environ, "PYTHONPATH": path},
        capture_output=True,
        text=True,
    )
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.long
def test_clients_that_were_created_on_import_use_the_node_of_each_test(tmp_path: Path) -> None:
    (tmp_path / "test_early.py").write_text(
        "import asyncio, os, pytest\n"
        "from vaultdb import AsyncClient, Client\n"
        "from vaultdb.client import JSON\n"
        "from vaultdb.testing import MemoryNode\n"
        "real = MemoryNode()\n"
        "os.environ['VAULTDB_NODES'] = real.address\n"
        "documents, concurrent, explicit = Client().using(codec=JSON), AsyncClient(), Client(real.address)\n"
        "documents.put('real', 0)\n"
        "@pytest.mark.parametrize('number', range(2))\n"
        "def test_redirected(vault, number):\n"
        "    documents.put('a', [1])\n"
        "    asyncio.run(concurrent.put('b', b'2'))\n"
        "    assert vault.snapshot() == (2, {'a': b'[1]', 'b': b'2'})\n"
        "    assert explicit.get('real') == b'0'\n"
        "def test_restored():\n"
        "    with real:\n"
        "        assert documents.snapshot() == (1, {'real': 0})\n"
    )
    assert "3 passed" in outcome_of(tmp_path)


@pytest.mark.long
@pytest.mark.parametrize("arguments", [[], ["-p", "vaultdb.testing.plugin"]])
def test_the_environment_of_a_checkout_has_the_fixtures(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, arguments: list[str]
) -> None:
    site = tmp_path / "lib/python3/site-packages"
    site.mkdir(parents=True)
    monkeypatch.setattr(environment, "DIRECTORY", tmp_path)
    monkeypatch.setattr(environment, "COMMAND", tmp_path / "bin/vaultdb")
    environment._install_entry_points()
    (installed,) = metadata.distributions(path=[str(site)])
    assert installed.entry_points.groups == {"pytest11"}
    (tmp_path / "test_vault.py").write_text("def test(vault):\n    assert vault.get('a') is None\n")
    monkeypatch.setenv("PYTHONPATH", os.pathsep.join([str(site), str(PROJECT)]))
    subprocess.run([sys.executable, "-m", "pytest", *_WITHOUT_OTHER_PLUGINS, *arguments], cwd=tmp_path, check=True)
