"""Who may import whom: the list of ARCHITECTURE.md as a test."""

from __future__ import annotations

import ast
from collections.abc import Iterator
from pathlib import Path

import pytest

ROOT = Path(__file__).parent.parent

BASE = {"decimals", "errors", "limits", "versions"}
TLS = {"tls", "certificates", "tls_listener", "web_server"}
PROCESS = {
    "tokens",
    "histograms",
    "wire",
    "config",
    "hosts",
    "names",
    "listening",
    "clock",
    "supervision",
    "logs",
    *BASE,
}
ALLOWED: dict[str, set[str]] = {
    "errors": set(),
    "limits": set(),
    "decimals": set(),
    "versions": {"errors"},
    "clock": set(),
    "disks": set(),
    "backups": set(),
    "histograms": set(),
    "tokens": {"errors"},
    "failpoints": set(),
    "checkpoint": BASE | {"failpoints", "disks"},
    "hosts": set(),
    "typed": set(),
    "service": {"typed"},
    "names": {"hosts"},
    "listening": {"hosts", "names", "config", "clock", "supervision", "logs", "errors"},
    "config": BASE | {"hosts"},
    "health": {"service", "config", "disks", "hosts", "typed", "tls", "tokens", "clock", "histograms", "errors"},
    "logs": {"config"},
    "tls": {"config", "disks", "errors"},
    "certificates": {"tls", "config", "disks", "clock", "logs", "errors"},
    "tls_listener": {"certificates"},
    "web_server": {"certificates", "tls_listener"},
    "supervision": {"clock", "config", "logs", *BASE},
    "raft": BASE,
    "kv": BASE,
    "wire": {"clock", *BASE},
    "consensus": {"raft", "checkpoint", "failpoints", "disks", *PROCESS},
    "storage": {"kv", "checkpoint", "failpoints", "disks", *PROCESS},
    "api": {"health", "kv", "checkpoint", "backups", "disks", *TLS, *PROCESS},
    "supervisor": {"service", "consensus", "storage", "api", *PROCESS} - {"wire"},
    "client": {"tokens", "hosts", "clock", "tls", *BASE},
    "files": {"disks", "tokens", "client", "kv", "hosts", "clock", "tls", *BASE},
    "cluster": {
        "service",
        "typed",
        "wire",
        "disks",
        "health",
        "tokens",
        "supervisor",
        "consensus",
        "config",
        *TLS,
        "hosts",
        "clock",
        "supervision",
        "logs",
        *BASE,
    },
    # A restore makes the log and the database of nodes that do not run; a backup is verified as they would be read.
    "maintenance": {
        "cluster",
        "supervisor",
        "consensus",
        "storage",
        "checkpoint",
        "backups",
        "failpoints",
        "disks",
        "config",
        "hosts",
        "clock",
        "supervision",
        "logs",
        *BASE,
    },
    "cli": {
        "service",
        "typed",
        "health",
        "tokens",
        "supervisor",
        "cluster",
        "maintenance",
        "demo",
        "client",
        "files",
        "config",
        "hosts",
        "disks",
        "tls",
        "clock",
        "supervision",
        "logs",
        *BASE,
    },
    "testing": {"api", "storage", "kv", "client", "Client", "config", "clock", "wire", *BASE},
    "demo": {"tokens", "cluster", "supervisor", "client", "config", "tls", "clock", *BASE},
}
"""What each part of the package may import of the others."""

OUTSIDE = {
    "monitor": {"health", "histograms", "tokens", "config", "hosts", "clock", "supervision", "logs", *TLS, *BASE},
    "bench": {*ALLOWED, "AsyncClient"},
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
    "operator",
    "random",
    "struct",
    "types",
    "typing",
    "vaultdb",
}

ONLY_IN = {
    "time": {"vaultdb/runtime/clock.py"},
    "rocksdict": {"vaultdb/storage/db/engine.py", "vaultdb/storage/db/tuning.py"},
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
"""Libraries with one home, or, for zmq, the loops that own sockets."""


def imports_of(path: Path) -> Iterator[tuple[int, str]]:
    for found in ast.walk(ast.parse(path.read_text(encoding="utf-8"))):
        if isinstance(found, ast.Import):
            for alias in found.names:
                yield found.lineno, alias.name
        elif isinstance(found, ast.ImportFrom):
            assert found.level == 0, f"{path}:{found.lineno}: relative import"
            module = found.module or ""
            yield found.lineno, module
            if module == "vaultdb":
                for alias in found.names:
                    yield found.lineno, f"vaultdb.{alias.name}"


def part_of(module: str) -> str | None:
    """The part of the package that a module name belongs to."""
    names = module.split(".")
    return names[1] if names[0] == "vaultdb" and len(names) > 1 else None


def sources(top: str) -> list[Path]:
    path = ROOT / top
    return [path] if path.is_file() else sorted(path.rglob("*.py"))


def name_of(path: Path) -> str:
    return str(path.relative_to(ROOT))


MODULES = sources("vaultdb")


@pytest.mark.parametrize("path", MODULES, ids=name_of)
def test_package_imports_only_what_its_part_may(path: Path) -> None:
    part = path.relative_to(ROOT / "vaultdb").parts[0].removesuffix(".py")
    if part == "__init__":
        return
    allowed = ALLOWED[part] | {part, "__version__"}
    faults = [
        f"line {line}: {name}"
        for line, name in imports_of(path)
        if (target := part_of(name)) is not None and target not in allowed
    ]
    assert not faults, f"{name_of(path)} may import {sorted(allowed)}, but has {faults}"


@pytest.mark.parametrize("top", OUTSIDE)
def test_outer_programs_import_only_what_they_may(top: str) -> None:
    for path in sources(top):
        for line, name in imports_of(path):
            target = part_of(name)
            assert target is None or target in OUTSIDE[top] | {"__version__"}, f"{path}:{line} imports {name}"


@pytest.mark.parametrize("path", [p for part in PURE for p in sources(f"vaultdb/{part}")], ids=name_of)
def test_pure_parts_use_only_data_modules(path: Path) -> None:
    for line, name in imports_of(path):
        assert name in PURE_MODULES or name.startswith("vaultdb."), f"{path}:{line} imports {name}"


@pytest.mark.parametrize("library", ONLY_IN)
def test_libraries_have_one_home(library: str) -> None:
    for path in MODULES:
        for line, name in imports_of(path):
            if name.split(".")[0] == library:
                where = name_of(path)
                assert where in ONLY_IN[library], f"{where}:{line} imports {library}"


def test_no_circles() -> None:
    """The allowed list itself has none, so no module of two parts can import the other in turn."""

    def reach(part: str, path: tuple[str, ...]) -> None:
        assert part not in path, f"circle: {' → '.join((*path, part))}"
        for target in ALLOWED.get(part, ()):
            reach(target, (*path, part))

    for part in ALLOWED:
        reach(part, ())
