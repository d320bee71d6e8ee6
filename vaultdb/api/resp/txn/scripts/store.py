"""Stores the sources of scripts in the cluster, so that EVALSHA works on every node.

They are in the replicated state, under keys that no client can name: each source under its SHA-1, and an index of all,
which bounds their number and size. The oldest are dropped first. Clients expect that: Redis forgets its scripts when it
restarts, and replies NOSCRIPT.
"""

from __future__ import annotations

import hashlib
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Sequence

from vaultdb import limits
from vaultdb.api.model.levels import LINEARIZABLE, STALE
from vaultdb.api.model.node import KeyAccess, Node, read, write
from vaultdb.api.resp.replies import CommandError
from vaultdb.api.resp.txn.buffer import CommandCall
from vaultdb.api.resp.txn.jobs import SCRIPT, SCRIPT_READ_ONLY
from vaultdb.kv import commands
from vaultdb.wire.codec import pack, unpack

_INDEX_KEY = limits.SCRIPTS_PREFIX + b"s"
_SOURCE_PREFIX = limits.SCRIPTS_PREFIX + b":"
_BYTES_PER_READ = 4 * limits.KIB
"""A new script counts towards the limit on reads, because a token that may not write can store one too."""
_BY_SHA1 = {b"EVALSHA": SCRIPT, b"EVALSHA_RO": SCRIPT_READ_ONLY}

ScriptIndex = list[tuple[bytes, int]]
"""The hexadecimal SHA-1 and the size in bytes of each stored script, oldest first."""


def sha1_of(source: bytes) -> bytes:
    return hashlib.sha1(source).hexdigest().encode()


class ScriptStore:
    """Reads and writes the stored scripts, and caches their sources in this process."""

    def __init__(self, node: KeyAccess, check: Callable[[bytes], Awaitable[None]]) -> None:
        """`node` must not be restricted by a token. `check` raises CommandError for a script that does not compile."""
        self._node = node
        self._check = check
        self._updates = node.concurrency_limit(1, "changes of the stored scripts")
        self._cache: OrderedDict[bytes, bytes] = OrderedDict()
        """The sources that this process has recently stored or read, by SHA-1."""

    def __contains__(self, source: bytes) -> bool:
        """Return whether the source is in this process's cache. The cluster may have dropped it since."""
        return sha1_of(source) in self._cache

    async def get(self, name: bytes) -> bytes | None:
        """Return the source of the script with this SHA-1, or None if it is unknown. Raises Rejected."""
        name = name.lower()
        source = self._cache.get(name)
        if source is None:
            for level in (STALE, LINEARIZABLE):  # a source never changes, so a stale read is as good as a fresh one
                found = (await read(self._node, (_SOURCE_PREFIX + name,), level)).result()
                if found.value is not None:
                    source = found.value
                    self._add_to_cache(name, source)
                    break
        return source

    async def resolve(self, caller: Node, call: CommandCall) -> CommandCall:
        """Return the call with the script's source in place of its SHA-1, as the script process needs it. A source that
        is not cached is stored first. Raises the same errors as `store`.
        """
        if not call.is_script or call.is_resolved:
            return call
        name, script, *arguments = call.request
        if name in _BY_SHA1:
            source = await self.get(script)
            if source is None:
                raise CommandError("NOSCRIPT No matching script. Please use EVAL.")
            name, script = _BY_SHA1[name], source
        elif script not in self:
            await self.store(caller, script)
        return call._replace(request=[name, script, *arguments], is_resolved=True)

    async def store(self, caller: Node, source: bytes) -> bytes:
        """Store a script for all nodes, and return its SHA-1. Raises CommandError, Rejected or Unknown."""
        if source not in self:
            caller.reserve_reads(1 + len(source) // _BYTES_PER_READ)
            await self._check(source)
        name = sha1_of(source)

        async def attempt() -> bool | None:
            index, packed = await self._read_index()
            await caller.recheck_token(())
            if any(name == stored for stored, _ in index):
                return True
            index.append((name, len(source)))
            dropped = []
            while len(index) > limits.SCRIPTS_MAX or sum(size for _, size in index) > limits.SCRIPTS_BYTES_MAX:
                dropped.append(index.pop(0)[0])
            changes: list[commands.Op] = [
                (commands.PUT, _INDEX_KEY, pack(index)),
                (commands.PUT, _SOURCE_PREFIX + name, source),
            ]
            changes += [(commands.DELETE, _SOURCE_PREFIX + old) for old in dropped]
            return await self._update_index(packed, changes) or None

        if await self.which_exist([name]) != [True]:
            await self._updates.retry(attempt)
        self._add_to_cache(name, source)
        return name

    async def which_exist(self, names: Sequence[bytes]) -> list[bool]:
        """Return for each SHA-1 whether the cluster has that script. Raises Rejected."""
        index, _ = await self._read_index()
        stored = {name for name, _ in index}
        return [name.lower() in stored for name in names]

    async def flush(self) -> None:
        """Delete all stored scripts. Raises Rejected or Unknown."""
        self._cache.clear()

        async def attempt() -> bool | None:
            index, packed = await self._read_index()
            keys = [_INDEX_KEY, *(_SOURCE_PREFIX + name for name, _ in index)]
            return not index or await self._update_index(packed, [(commands.DELETE, key) for key in keys]) or None

        await self._updates.retry(attempt)

    async def _read_index(self) -> tuple[ScriptIndex, bytes | None]:
        found = (await read(self._node, (_INDEX_KEY,), LINEARIZABLE)).result()
        return ([(name, size) for name, size in unpack(found.value)] if found.value else []), found.value

    async def _update_index(self, packed: bytes | None, operations: list[commands.Op]) -> bool:
        """Execute `operations` if the key that lists all stored scripts still has this value, and return whether
        they were executed. The command is built by hand, because commands.txn refuses internal keys.
        """
        target = commands.VALUE if packed else commands.EXISTS
        unchanged = commands.Compare(_INDEX_KEY, target, commands.EQUAL, packed or False)
        result = await write(self._node, commands.unchecked_txn([unchanged], operations, []))
        return result.succeeded

    def _add_to_cache(self, name: bytes, source: bytes) -> None:
        self._cache[name] = source
        while len(self._cache) > limits.SCRIPTS_MAX or sum(map(len, self._cache.values())) > limits.SCRIPTS_BYTES_MAX:
            self._cache.popitem(last=False)
