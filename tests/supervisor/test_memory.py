"""Tests that a node's caches fit within the memory limit of its cgroup or machine."""

from __future__ import annotations

import errno
import mmap
from pathlib import Path

import pytest

from vaultdb import config
from vaultdb.cluster import defaults
from vaultdb.config import Config
from vaultdb.errors import ConfigInvalid
from vaultdb.limits import GIB, MIB
from vaultdb.supervisor.memory import fit_to_memory, map_cache


def caches(loaded: Config) -> int:
    storage = loaded.storage
    return storage.cache_bytes + storage.block_cache_bytes + storage.memtable_bytes + loaded.api.cache_bytes


def write(path: Path, text: object) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"{text}\n")


@pytest.mark.parametrize(
    ("cgroup", "file"),
    [
        ("0::/system.slice/vaultdb.service", "system.slice/vaultdb.service/memory.max"),
        ("0::/system.slice/vaultdb.service", "system.slice/memory.max"),
        ("0::/system.slice/vaultdb.service", "system.slice/vaultdb.service/memory.high"),
        ("0::/", "memory.max"),
        ("3:cpu:/a\n4:memory:/b", "memory/b/memory.limit_in_bytes"),
        ("4:memory:/docker/1234", "memory/memory.limit_in_bytes"),
    ],
)
def test_caches_take_half_of_what_the_cgroup_allows(cgroup: str, file: str, tmp_path: Path) -> None:
    """Planted bug: using the configured sizes. The kernel then kills the node once its caches are full."""
    write(tmp_path / "proc/self/cgroup", cgroup)
    write(tmp_path / "sys/fs/cgroup" / file, GIB)
    production = config.load(defaults.PRODUCTION, environment={})
    assert caches(production) > GIB
    for nodes in (1, 4):
        found = fit_to_memory(production, nodes, tmp_path)
        assert GIB // 2 // nodes - 4 <= caches(found) <= GIB // 2 // nodes
        assert found.api.cache_bytes > found.storage.block_cache_bytes > found.storage.memtable_bytes > MIB
    unbounded = config.load(defaults.PRODUCTION, environment={}, overrides=["supervisor.caches_percent=0"])
    assert fit_to_memory(unbounded, 1, tmp_path) == unbounded


@pytest.mark.parametrize("limit", ["max", str(64 * GIB), None])
def test_caches_that_fit_stay_as_they_are(limit: str | None, tmp_path: Path) -> None:
    write(tmp_path / "proc/self/cgroup", "0::/")
    if limit is not None:
        write(tmp_path / "sys/fs/cgroup/memory.max", limit)
    production = config.load(defaults.PRODUCTION, environment={})
    assert fit_to_memory(production, 1, tmp_path) == production
    assert fit_to_memory(production, 1, tmp_path / "nothing") == production


def test_caches_take_half_of_a_small_machine(tmp_path: Path) -> None:
    """Planted bug: only cgroup limits are considered."""
    write(tmp_path / "proc/meminfo", f"MemTotal:       {GIB // 1024} kB\nMemFree:        5 kB")
    assert (
        GIB // 2 - 4 <= caches(fit_to_memory(config.load(defaults.PRODUCTION, environment={}), 1, tmp_path)) <= GIB // 2
    )


@pytest.mark.parametrize(
    ("memory_gib", "nodes", "settings", "expected_mib"),
    [
        (100, 1, [], 512),
        (100, 8, [], 256),
        (8, 5, [], 64),
        (100, 1, ["api.cache_bytes=0"], 0),
        (100, 1, [f"api.cache_bytes={64 * MIB}"], 64),
        (100, 1, ["api.cache_percent=0"], 64),
        (100, 8, ["api.cache_percent=1", f"api.cache_bytes={64 * MIB}"], 128),
        (100, 1, ["api.cache_percent=1", f"api.cache_bytes={GIB}"], 1024),
    ],
)
def test_the_cache_of_the_api_follows_the_machine_unless_its_size_is_set(
    memory_gib: int, nodes: int, settings: list[str], expected_mib: int, tmp_path: Path
) -> None:
    write(tmp_path / "proc/meminfo", f"MemTotal:       {memory_gib * GIB // 1024} kB")
    found = fit_to_memory(config.load(defaults.LOCAL, environment={}, overrides=settings), nodes, tmp_path)
    assert found.api.cache_bytes == expected_mib * MIB
    assert fit_to_memory(found, 1, tmp_path) == found


def test_the_cache_has_the_size_of_both_settings_or_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    loaded = config.load(defaults.LOCAL, environment={}, overrides=[f"api.cache_bytes={MIB}"])
    with map_cache(loaded) as memory:
        assert len(memory) == 65 * MIB

    def refuse(*_: int) -> None:
        raise OSError(errno.ENOMEM, "Cannot allocate memory")

    monkeypatch.setattr(mmap, "mmap", refuse)
    with pytest.raises(ConfigInvalid, match="cannot allocate a cache of 65 MiB: Cannot allocate memory"):
        map_cache(loaded)
