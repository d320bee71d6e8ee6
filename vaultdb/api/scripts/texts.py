"""The texts of scripts, which all nodes share, so that EVALSHA works on any of them.

They stand in the replicated state behind every key that a client can name: each text under its SHA-1, and a list of
all, which keeps their number and size within bounds. The oldest are dropped first. Clients expect that: Redis forgets
its scripts when it restarts, and answers NOSCRIPT.
"""

from __future__ import annotations

import hashlib
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Sequence

from vaultdb import limits
from vaultdb.api.node.node import Keys, read, write
from vaultdb.api.requests.levels import LINEARIZABLE, STALE
from vaultdb.api.resp.replies import Refusal
from vaultdb.api.resp.views import Call
from vaultdb.api.scripts.jobs import SCRIPT, SCRIPT_READ_ONLY
from vaultdb.errors import Busy
from vaultdb.kv import commands
from vaultdb.wire.codec import pack, unpack

_LIST = limits.KEYS_END + b"scripts"
_TEXT = limits.KEYS_END + b"script:"
_ATTEMPTS_MAX = 16
_NAMED = {b"EVALSHA": SCRIPT, b"EVALSHA_RO": SCRIPT_READ_ONLY}

Listed = list[tuple[bytes, int]]
"""[SHA-1 in hexadecimal digits, bytes of the text] of each script, the oldest first."""


def name_of(text: bytes) -> bytes:
    return hashlib.sha1(text).hexdigest().encode()


class Texts:
    def __init__(self, node: Keys, check: Callable[[bytes], Awaitable[None]]) -> None:
        """`node`: without the restrictions of a token. `check` raises Refusal for a script that cannot run."""
        self._node = node
        self._check = check
        self._known: OrderedDict[bytes, bytes] = OrderedDict()
        """Texts that this process has kept or read lately."""

    def __contains__(self, text: bytes) -> bool:
        """Whether this process has kept or read it lately. The cluster may have dropped it since."""
        return name_of(text) in self._known

    async def text(self, name: bytes) -> bytes | None:
        """The script with this SHA-1. Raises Rejected."""
        name = name.lower()
        text = self._known.get(name)
        if text is None:
            for level in (STALE, LINEARIZABLE):  # a text never changes, so an old copy is as good as a new one
                found = (await read(self._node, (_TEXT + name,), level)).result()
                if found.value is not None:
                    text = found.value
                    self._remember(name, text)
                    break
        return text

    async def resolve(self, call: Call) -> Call:
        """The call as the process of scripts needs it, which knows no names of scripts. Raises as `keep`."""
        if not call.is_script or call.is_resolved:
            return call
        name, script, *arguments = call.request
        if name in _NAMED:
            text = await self.text(script)
            if text is None:
                raise Refusal("NOSCRIPT No matching script. Please use EVAL.")
            name, script = _NAMED[name], text
        elif script not in self:
            await self.keep(script)
        return call._replace(request=[name, script, *arguments], is_resolved=True)

    async def keep(self, text: bytes) -> bytes:
        """Make sure that all nodes have a script, and return its SHA-1. Raises Refusal, Rejected or Unknown."""
        if text not in self:
            await self._check(text)
        name = name_of(text)
        for _ in range(_ATTEMPTS_MAX):
            listed, revision = await self._listed()
            if any(name == known for known, _ in listed):
                break
            listed.append((name, len(text)))
            dropped = []
            while len(listed) > limits.SCRIPTS_MAX or sum(size for _, size in listed) > limits.SCRIPTS_BYTES_MAX:
                dropped.append(listed.pop(0)[0])
            changes = [[commands.PUT, _LIST, pack(listed)], [commands.PUT, _TEXT + name, text]]
            if await self._change(revision, [*changes, *([commands.DELETE, _TEXT + old] for old in dropped)]):
                break
        else:
            raise Busy("others keep scripts at the same time; try again")
        self._remember(name, text)
        return name

    async def which_exist(self, names: Sequence[bytes]) -> list[bool]:
        """Raises Rejected."""
        listed, _ = await self._listed()
        known = {name for name, _ in listed}
        return [name.lower() in known for name in names]

    async def forget_all(self) -> None:
        """Raises Rejected or Unknown."""
        self._known.clear()
        for _ in range(_ATTEMPTS_MAX):
            listed, revision = await self._listed()
            changes = [[commands.DELETE, key] for key in (_LIST, *(_TEXT + name for name, _ in listed))]
            if not listed or await self._change(revision, changes):
                return
        raise Busy("others keep scripts at the same time; try again")

    async def _listed(self) -> tuple[Listed, int]:
        found = (await read(self._node, (_LIST,), LINEARIZABLE)).result()
        return ([(name, size) for name, size in unpack(found.value)] if found.value else []), found.value_revision

    async def _change(self, revision: int, operations: list[commands.Op]) -> bool:
        """Whether the list still had this revision. The command is made by hand, since commands.txn refuses keys that
        no client can name.
        """
        same = [_LIST, commands.REVISION, commands.EQUAL, revision]
        result = await write(self._node, [commands.TXN, [same], operations, []])
        return bool(result.body[0])

    def _remember(self, name: bytes, text: bytes) -> None:
        self._known[name] = text
        while len(self._known) > limits.SCRIPTS_MAX or sum(map(len, self._known.values())) > limits.SCRIPTS_BYTES_MAX:
            self._known.popitem(last=False)
