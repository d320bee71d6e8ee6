"""The rules about which modules may import which. Import cycles are forbidden.

Consensus never executes a command, so the only `kv` module that it imports is `write_set`. The api and the client
import only `change_csv` from `files`, because it does no I/O. The examples import only the client, because users copy
them.
"""

from __future__ import annotations

import ast
import graphlib
from collections.abc import Iterable, Iterator
from functools import cache
from pathlib import Path

import pytest

ROOT = Path(__file__).parent.parent

BASE = {"decimals", "errors", "limits", "versions"}
SHARED = {"config", "net", "runtime", *BASE}
CLIENT = {"net.hosts", "net.tls", "net.tokens", "runtime.clock", "runtime.interrupts", *BASE}
API = {"btree", "kv", "wire", *SHARED}

ALLOWED: dict[str, set[str]] = {
    "errors": set(),
    "limits": set(),
    "decimals": set(),
    "versions": {"errors"},
    "runtime.interrupts": {"errors"},
    "net.hosts": {"runtime.interrupts"},
    "config": {"net.hosts", *BASE},
    "runtime": {"config", *BASE},
    "net": {"config", "runtime", *BASE},
    "tls": {"net.tls"},  # this and the next are import paths of earlier releases
    "tokens": {"net.tokens"},
    "raft": BASE,
    "kv": {"btree.links", *BASE},
    "btree": BASE,
    "wire": {"runtime.clock", *BASE},
    "consensus": {"raft", "wire", *SHARED},
    # A node with a read lease must know which keys an entry may change.
    "consensus.process": {"consensus", "kv.write_set", "raft", "wire", *SHARED},
    "storage": {"kv", "wire", *SHARED},
    "health": {"client", *SHARED},
    "api.model": {
        *("kv", "wire.codec", "wire.history", "wire.ipc", "config", "net.hosts"),
        *("runtime.checkpoint", "runtime.clock", "runtime.histograms", *BASE),
    },
    "api.load": API,
    "api.gateway": {"api.model", "api.load", *API},
    "api.auth": {"api.model", "api.load", "api.gateway", *API},
    "api.status": {"api.model", "api.load", "api.gateway", "api.auth", "health", *API},
    "api.transport": SHARED,
    "api.extensions": SHARED,
    "api.http": {
        "api.resp.elements",
        "api.extensions",
        "api.model",
        "api.load",
        "api.gateway",
        "api.auth",
        "api.status",
        "api.transport",
        "health",
        "files.change_csv",
        *API,
    },
    "api.resp": {"api.status.member_probe", "api.model", "api.load", "api.gateway", "api.auth", "api.transport", *API},
    "api": {"health", *API},
    "supervisor": {"consensus", "storage", "api", *SHARED},
    "client": {"files.change_csv", *CLIENT},
    "files.formulas": set(),
    "files.change_csv": {"files.formulas"},
    "files": {"client", "kv", "runtime.disks", *CLIENT},
    "cluster": {"client", "wire", "health", "supervisor", "consensus", *SHARED},
    # A restore writes the log and the database of stopped nodes, and a backup is verified by reading it as they would.
    "maintenance": {"kv.commands", "client", "cluster", "health", "supervisor", "consensus", "storage", *SHARED},
    # A restore keeps the roles in the stored table of tokens.
    "maintenance.restored_tokens": {"api.auth.token_table", "api.auth.rights", "kv.store", "storage", *SHARED},
    # An export from an archive keeps the type of a Redis string.
    "maintenance.archive.undo": {"maintenance", "kv.encoding.hashes", "kv.store", "storage", *SHARED},
    "demo": {"cluster", "supervisor", "client", *SHARED},
    "cli": {"health", "supervisor", "cluster", "maintenance", "demo", "client", "files", *SHARED},
    # `vaultdb txn` reads JSON with the parser of POST /txn.
    "cli.data.txn_json": {"cli", "client", "kv.commands", "api.http.operations.transactions", *BASE},
    "testing": {
        "api",
        "storage",
        "kv",
        "wire",
        "client",
        "Client",
        "config",
        "net.tokens",
        "runtime.clock",
        "runtime.slices",
        *BASE,
    },
}
"""The parts of `vaultdb` that each part may import, besides itself. A module belongs to the longest matching name."""

OUTSIDE = {
    "monitor": {"api.http.server", "api.http.protocol.checks", "api.transport", "client", "health", *SHARED},
    "bench": {*ALLOWED, "Client", "AsyncClient"},
    "examples": {"client", "errors", "Client"},
    "launcher.py": {"cli"},
}

PURE = ("raft", "kv")
PURE_MODULES = {
    "__future__",
    "bisect",
    "collections",
    "collections.abc",
    "contextlib",
    "dataclasses",
    "decimal",
    "enum",
    "functools",
    "heapq",
    "itertools",
    "json",
    "msgspec",
    "operator",
    "random",
    "re",
    "struct",
    "types",
    "typing",
    "vaultdb",
    "zlib",
    "hashlib",
}

ONLY_IN = {
    "time": {"vaultdb/runtime/clock.py"},
    "rocksdict": {"vaultdb/storage/db/engine.py", "vaultdb/storage/db/tuning.py"},
    "obstore": {"vaultdb/maintenance/archive/object_store.py"},
    "zmq": {
        "vaultdb/wire/sockets.py",
        "vaultdb/consensus/process.py",
        "vaultdb/consensus/members/bootstrap.py",
        "vaultdb/consensus/peers/bus.py",
        "vaultdb/storage/process.py",
        "vaultdb/api/process.py",
        "vaultdb/api/gateway/ipc/link.py",
    },
}
"""The only modules that may import each of these libraries."""


def sources(top: str) -> list[Path]:
    path = ROOT / top
    return [path] if path.is_file() else sorted(path.rglob("*.py"))


def name_of(path: Path) -> str:
    return str(path.relative_to(ROOT))


def module_of(path: Path) -> str:
    return name_of(path).removesuffix(".py").removesuffix("/__init__").replace("/", ".")


FILES = {module_of(path): path for top in ("vaultdb", *OUTSIDE) for path in sources(top)}


def statements_in(node: ast.AST) -> Iterator[ast.AST]:
    """Yield the statements at any depth. Unlike `ast.walk`, this skips expressions, which are most of the tree."""
    for block in ("body", "orelse", "handlers", "finalbody", "cases"):
        for statement in getattr(node, block, ()):
            yield statement
            yield from statements_in(statement)


@cache
def imports_of(path: Path) -> list[tuple[int, str]]:
    """Return each imported module with its line, including imports in functions and for type checking."""

    def find() -> Iterator[tuple[int, str]]:
        for node in statements_in(ast.parse(path.read_text(encoding="utf-8"))):
            if isinstance(node, ast.Import):
                yield from ((node.lineno, alias.name) for alias in node.names)
            elif isinstance(node, ast.ImportFrom):
                assert node.level == 0, f"{path}:{node.lineno}: relative import"
                for alias in node.names:
                    name = f"{node.module}.{alias.name}"
                    yield node.lineno, name if name in FILES or node.module == "vaultdb" else str(node.module)

    return sorted(set(find()))


def is_within(name: str, part: str) -> bool:
    return f"{name}.".startswith(f"{part}.")


def part_of(name: str) -> str:
    return max((part for part in ALLOWED if is_within(name, part)), key=len)


def forbidden_imports(path: Path, allowed: Iterable[str]) -> list[str]:
    return [
        f"{name_of(path)}:{line} imports {name}"
        for line, name in imports_of(path)
        if name.startswith("vaultdb.")
        and not any(is_within(name, f"vaultdb.{part}") for part in (*allowed, "__version__"))
    ]


def test_each_part_imports_only_what_it_may() -> None:
    faults = []
    for module, path in FILES.items():
        if module.startswith("vaultdb."):
            part = part_of(module.removeprefix("vaultdb."))
            faults += forbidden_imports(path, {part, *ALLOWED[part]})
    assert not faults, "\n".join(faults)


@pytest.mark.parametrize("top", OUTSIDE)
def test_outer_programs_import_only_what_they_may(top: str) -> None:
    assert [fault for path in sources(top) for fault in forbidden_imports(path, OUTSIDE[top])] == []


@pytest.mark.parametrize("part", PURE)
def test_pure_parts_use_only_data_modules(part: str) -> None:
    for path in sources(f"vaultdb/{part}"):
        for line, name in imports_of(path):
            assert name in PURE_MODULES or name.startswith("vaultdb."), f"{path}:{line} imports {name}"


@pytest.mark.parametrize("library", ONLY_IN)
def test_libraries_have_one_home(library: str) -> None:
    for path in sources("vaultdb"):
        for line, name in imports_of(path):
            assert not is_within(name, library) or name_of(path) in ONLY_IN[library], f"{path}:{line} imports {name}"


def test_transactions_do_not_import_the_script_process() -> None:
    for path in sources("vaultdb/api/resp/txn"):
        for line, name in imports_of(path):
            assert not is_within(name, "vaultdb.api.resp.lua"), f"{path}:{line} imports {name}"


def test_the_rules_have_no_cycle() -> None:
    graph = {part: {part_of(name) for name in allowed - {"Client"}} for part, allowed in ALLOWED.items()}
    assert set(graphlib.TopologicalSorter(graph).static_order()) == set(ALLOWED)


def test_no_files_import_each_other_in_a_cycle() -> None:
    graph = {module: {name for _, name in imports_of(path) if name in FILES} for module, path in FILES.items()}
    assert set(graphlib.TopologicalSorter(graph).static_order()) == set(FILES)
