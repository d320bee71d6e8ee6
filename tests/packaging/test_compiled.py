"""The compiled build (packaging/compiled.py) behaves like the source."""

from __future__ import annotations

import ast
import os
import re
import runpy
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest

from bench.chaos.cluster import missing_requirement
from bench.harness.ports import nested_run_variables

PROJECT = Path(__file__).parents[2]
SCRIPT = PROJECT / "packaging" / "compiled.py"
EAGER_CONSUMERS = {
    *("accumulate", "all", "any", "deque", "dict", "extend", "extendleft", "fromkeys", "frozenset", "join", "list"),
    *("max", "min", "next", "set", "sorted", "sum", "tuple", "update"),
}
"""Functions that use a whole generator expression at once, or for which mypyc has a translation that stops early."""
COMPILED_PARTS = [f"tests/{name}" for name in ("api", "btree", "consensus", "kv", "raft", "storage", "wire")]
COUNTS = [
    "tests/api/test_fast_paths.py",
    "tests/api/gateway/test_gateway.py::test_writes_of_one_loop_iteration_share_a_message",
    "tests/api/gateway/test_gateway.py::test_storage_is_asked_only_for_reads_with_a_key_that_is_not_cached",
    "tests/api/gateway/test_leased_reads.py::test_reads_send_no_requests_while_the_lease_is_valid",
    "tests/api/resp/test_dispatcher.py::test_pipelined_writes_share_one_message",
    "tests/api/resp/test_dispatcher.py::test_concurrent_read_modify_write_commands_share_messages",
    "tests/api/resp/test_merging.py::test_a_pipeline_of_hash_commands_is_one_commit",
    "tests/api/resp/test_prefetch.py::test_a_pipeline_fetches_its_pages_in_batches",
    "tests/api/resp/test_prefetch.py::test_a_real_node_reads_pages_from_shared_memory",
    "tests/storage/db/test_cache.py::test_what_was_written_or_read_before_touches_no_rocksdb",
]
"""The tests that show by a count that a cache or fast path is in use. They must never be left out."""
RAFT_PROGRAMS = {
    "tests": "import pytest; assert pytest.main(['-q', '-m', 'not sources', 'tests/raft']) == 0",
    "simulation": """
from tests.simulation import plan, runner
runner.quiet()
for first in (0, plan.READ_LEASE_SEEDS, plan.LEASE_LENGTH_SEEDS):
    for seed in range(first + 1, first + 4):
        runner.run_seed(seed)
""",
}

needs_build = pytest.mark.timeout(7200)


def test_the_compiled_modules_avoid_what_mypyc_changes_silently(monkeypatch: pytest.MonkeyPatch) -> None:
    """Once compiled, `cached_property` caches nothing, and a generator expression becomes a list. That matters if
    it is passed to other code, which may stop early to bound its memory.
    """
    monkeypatch.chdir(PROJECT)
    found = []
    for path in runpy.run_path(str(SCRIPT))["modules"]():
        for node in ast.walk(ast.parse(Path(path).read_bytes())):
            name = ast.unparse(node.func).rpartition(".")[2] if isinstance(node, ast.Call) else ""
            if isinstance(node, ast.Return | ast.Call) and name not in EAGER_CONSUMERS:
                lazy = [child for child in ast.iter_child_nodes(node) if isinstance(child, ast.GeneratorExp)]
                found += [f"{path}:{child.lineno}: use a list, `map` or a generator function" for child in lazy]
            is_super_call = isinstance(node, ast.Call) and ast.unparse(node.func).startswith("super().")
            if is_super_call and ast.Starred in map(type, node.args):
                found.append(f"{path}:{node.lineno}: mypyc does not unpack the arguments of this call")
            if isinstance(node, ast.alias) and node.name == "cached_property":
                found.append(f"{path}: cached_property")
    assert found == []


@pytest.mark.long
@pytest.mark.ci
@needs_build
def test_the_modules_can_be_translated_to_c(tmp_path: Path) -> None:
    for package in ("vaultdb", "monitor"):
        shutil.copytree(PROJECT / package, tmp_path / package, ignore=shutil.ignore_patterns("__pycache__"))
    shutil.copy(PROJECT / "pyproject.toml", tmp_path)
    run_in(tmp_path, "-c", f"import runpy; runpy.run_path({str(SCRIPT)!r})['extensions']()")
    assert any("RaftNode" in path.read_text() for path in tmp_path.glob("build/**/*raft*.c"))


@pytest.mark.long
@needs_build
def test_the_build_fails_if_the_needed_correction_does_not_apply(tmp_path: Path) -> None:
    """Once the locked mypyc slices correctly, this test fails, and the correction can be deleted."""
    (runtime := tmp_path / "bytes_ops.c").write_text("length = end - start;")
    with pytest.raises(RuntimeError, match="slices bytes wrongly"):
        runpy.run_path(str(SCRIPT))["_correct_slices"](runtime)


@pytest.fixture(scope="module")
def compiler(tmp_path_factory: pytest.TempPathFactory) -> str:
    """A C compiler without optimization, which would take most of the time and test only the compiler."""
    if shutil.which("cc") is None or not Path(sysconfig.get_path("include"), "Python.h").exists():
        pytest.skip("NOT TESTED: needs gcc and Python's headers")
    script = tmp_path_factory.mktemp("compiler") / "cc"
    script.write_text('#!/bin/sh\nexec cc "$@" -O0\n')
    script.chmod(0o755)
    return str(script)


@pytest.fixture(scope="module")
def build(tmp_path_factory: pytest.TempPathFactory, compiler: str) -> Path:
    copy = tmp_path_factory.mktemp("compiled") / "compiled"
    subprocess.run([sys.executable, SCRIPT, copy], env={**os.environ, "CC": compiler}, check=True)
    assert re.search(r" \(([0-9a-f]{7,}(-dirty)?, )?compiled\)$", run_in(copy, "launcher.py", "--version"))
    return copy


@pytest.fixture(scope="module")
def raft_build(tmp_path_factory: pytest.TempPathFactory, compiler: str) -> Path:
    """A copy of the checkout in which only `raft` is compiled, which is quick enough for CI."""
    copy = tmp_path_factory.mktemp("raft") / "compiled"
    shutil.copytree(PROJECT, copy, ignore=runpy.run_path(str(SCRIPT))["_ignored"], symlinks=True)
    (copy / SCRIPT.relative_to(PROJECT)).write_text(SCRIPT.read_text() + 'COMPILED = ("raft",)\n')
    run_in(copy, "setup.py", "--quiet", "build_ext", "--inplace", VAULTDB_COMPILED="1", CC=compiler)
    return copy


def run_in(directory: Path, *arguments: str, **variables: str) -> str:
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
    environment |= nested_run_variables() | variables
    done = subprocess.run([sys.executable, *arguments], cwd=directory, env=environment, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout[-8_000:] + done.stderr[-8_000:]
    return done.stdout


@pytest.mark.long
@pytest.mark.ci
@needs_build
@pytest.mark.parametrize("program", RAFT_PROGRAMS)
def test_compiled_raft_passes(raft_build: Path, program: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """The process then lists its modules, which shows that it has run the compiled ones and not their sources."""
    listing = "import sys\nfor module in [*sys.modules.values()]: print(getattr(module, '__file__', ''))"
    loaded = run_in(raft_build, "-c", f"{RAFT_PROGRAMS[program]}\n{listing}").splitlines()
    monkeypatch.chdir(PROJECT)
    sources = [path for path in runpy.run_path(str(SCRIPT))["modules"]() if path.startswith("vaultdb/raft/")]
    assert sources
    for path in sources:
        assert str((raft_build / path).with_suffix(sysconfig.get_config_var("EXT_SUFFIX"))) in loaded


@pytest.mark.system
@pytest.mark.long
@needs_build
@pytest.mark.parametrize(
    "selection",
    [
        pytest.param(["-n", "2", "--dist", "loadfile", "-m", "not long and not sources"], id="quick"),
        pytest.param(["-m", "long and not sources", "tests/model"], id="model"),
        pytest.param(["-m", "long and not (sources or release or repetition)", *COMPILED_PARTS], id="long"),
        pytest.param(COUNTS, id="counts"),
    ],
)
def test_the_tests_pass_on_the_compiled_build(build: Path, selection: list[str]) -> None:
    run_in(build, "-m", "pytest", "-q", "-p", "no:cacheprovider", *selection)


@pytest.mark.system
@pytest.mark.long
@needs_build
def test_the_compiled_build_survives_chaos(build: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    if reason := missing_requirement():
        pytest.skip(f"NOT TESTED: {reason}")
    monkeypatch.setenv("BENCH_PROGRAM", str(build))  # The campaign itself needs the checkout, for earlier releases.
    run_in(PROJECT, "-m", "bench", "chaos", "--minutes", "1.5")
