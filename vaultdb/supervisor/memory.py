"""Fits the caches of a node into the memory of its machine, or of its cgroup, such as that of a container."""

from __future__ import annotations

import contextlib
import mmap
from collections.abc import Iterator
from dataclasses import replace
from itertools import product
from pathlib import Path

from vaultdb import limits
from vaultdb.config import Config
from vaultdb.errors import ConfigInvalid

_CGROUPS = "sys/fs/cgroup"
_SHARE_BYTES_MAX = 512 * limits.MIB
"""The largest size that `api.cache_percent` can give `api.cache_bytes`.

The cache's hash table takes a sixteenth of its size even if it holds few keys.
"""


def with_api_cache_share(config: Config, nodes: int, root: Path = Path("/")) -> Config:
    """Return `config` with `api.cache_bytes` enlarged to `api.cache_percent` of the memory, divided by `nodes`."""
    api = config.api
    share_bytes = min((limit_bytes(root) or 0) * api.cache_percent // 100 // nodes, _SHARE_BYTES_MAX)
    return replace(config, api=replace(api, cache_bytes=max(api.cache_bytes, share_bytes), cache_percent=0))


def fit_to_memory(config: Config, nodes: int, root: Path = Path("/")) -> Config:
    """Return `config` with the caches sized for `nodes` nodes on this machine.

    This applies `with_api_cache_share`, and then shrinks all caches by the same factor if together they would exceed
    `supervisor.caches_percent` of the memory limit.
    """
    config = with_api_cache_share(config, nodes, root)
    limit, wanted = limit_bytes(root), caches_bytes(config)
    storage, api = config.storage, config.api
    if limit is None or config.supervisor.caches_percent == 0:
        return config
    allowed = limit * config.supervisor.caches_percent // 100 // nodes
    if wanted <= allowed:
        return config

    def smaller(size: int) -> int:
        return max(limits.MIB, size * allowed // wanted)

    return replace(
        config,
        storage=replace(
            storage,
            cache_bytes=smaller(storage.cache_bytes),
            block_cache_bytes=smaller(storage.block_cache_bytes),
            memtable_bytes=smaller(storage.memtable_bytes),
        ),
        api=replace(api, cache_bytes=api.cache_bytes and smaller(api.cache_bytes)),
    )


def caches_bytes(config: Config) -> int:
    """Return the total size of the caches and memtables of one node."""
    storage = config.storage
    return config.cache_bytes + storage.block_cache_bytes + storage.memtable_bytes


def map_cache(config: Config) -> mmap.mmap:
    """Return new shared memory for a node's cache of values. The operating system allocates its pages on first use.

    Raises ConfigInvalid if the system refuses that much.
    """
    try:
        return mmap.mmap(-1, config.cache_bytes)
    except OSError as error:
        fault = f"cannot allocate a cache of {config.cache_bytes >> 20:,} MiB: {error.strerror}"
        raise ConfigInvalid("api.cache_bytes", [fault]) from error


def limit_bytes(root: Path = Path("/")) -> int | None:
    """Return the memory that this process may use, or None if the system does not report it."""
    return min(_limits(root), default=None)


def _limits(root: Path) -> Iterator[int]:
    """Yield the machine's memory, and the limits of this process's cgroup and its ancestors, in cgroups v1 or v2."""
    with contextlib.suppress(OSError):
        total, _, _ = (root / "proc/meminfo").read_text(encoding="ascii").partition("\n")
        yield int(total.split()[1]) * limits.KIB
    with contextlib.suppress(OSError):
        for line in (root / "proc/self/cgroup").read_text(encoding="utf-8").splitlines():
            _, controllers, path = line.split(":", 2)
            if controllers == "":
                top, names = root / _CGROUPS, ["memory.max", "memory.high"]
            elif "memory" in controllers.split(","):
                top, names = root / _CGROUPS / "memory", ["memory.limit_in_bytes"]
            else:
                continue
            cgroup = top / path.lstrip("/")  # in a container, its cgroup may be mounted at the top
            for directory, name in product((cgroup, *cgroup.parents), names):
                if directory.is_relative_to(top):
                    with contextlib.suppress(OSError, ValueError):  # "max" means no limit
                        yield int((directory / name).read_text(encoding="ascii"))
