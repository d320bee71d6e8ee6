"""Generates writes and tracks which values each key may have, so that every read can be checked exactly.

Each writer has its own keys, and sends one write at a time, each with a unique value. An acknowledged write replaces
the value of its key. A rejected write must never be visible. A write of unknown outcome leaves two possible values, and
its key is not written again until `check` has read which of them it has.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

from bench.load.steady import LoadTarget
from vaultdb.client.http import Connection
from vaultdb.errors import Unavailable, Unknown
from vaultdb.runtime.clock import deadline_after_ms, ms_until

_TRY_TIMEOUT_S = 3.0
_READ_WITHIN_MS = 20_000
_AFTER_REFUSAL_S = 0.01
_RAW = (("Accept", "application/octet-stream"),)


@dataclass(slots=True)
class AllowedValues:
    """The values that a read of one key may return. None means that the key does not exist."""

    acknowledged: str | None = None
    possible: list[str] = field(default_factory=list)
    """Further values that the key may have, from writes of unknown outcome since the last acknowledged write."""

    def allows(self, value: str | None) -> bool:
        return value == self.acknowledged or value in self.possible


class Ledger:
    """A group of writers, and the allowed values of their keys. Call `run` as often as needed, and `check` in
    between.
    """

    def __init__(
        self, cluster: LoadTarget, rng: random.Random, *, writers: int = 6, keys: int = 64,
        value_bytes_max: int = 600, pause_s: float = 0.0, nodes: Sequence[int] | None = None,
    ) -> None:  # fmt: skip
        """`keys` is the number of keys per writer. `pause_s` is the pause between two writes of one writer."""
        self._cluster = cluster
        self.nodes = list(range(cluster.nodes) if nodes is None else nodes)
        """The nodes that get requests. The list may be replaced during a run, but not by an empty one."""
        self._pause_s = pause_s
        self._value_bytes_max = value_bytes_max
        self._generators = [random.Random(rng.random()) for _ in range(writers)]
        self._keys = [[f"ledger/{writer}/{key}" for key in range(keys)] for writer in range(writers)]
        self.allowed = {key: AllowedValues() for keys_of_one in self._keys for key in keys_of_one}
        self._count = 0
        self.acknowledged = 0
        self.unknown = 0
        self.refused = 0
        self.reads = 0
        self.violations: list[str] = []
        """A message for each linearizable read that returned a wrong value."""

    async def run(self, until: asyncio.Event) -> None:
        await asyncio.gather(*(self._run_writer(number, until) for number in range(len(self._keys))))

    async def _run_writer(self, number: int, until: asyncio.Event) -> None:
        rng, keys = self._generators[number], self._keys[number]
        cursor = number
        connections: dict[int, Connection] = {}
        while not until.is_set():
            node = self.nodes[cursor % len(self.nodes)]
            connection = connections.setdefault(node, self._connection(node, _TRY_TIMEOUT_S))
            key = next((key for key in _rotated(keys, rng) if not self.allowed[key].possible), None)
            is_done = key is not None and await self._write(connection, key, rng)
            if is_done and key is not None and rng.random() < 0.2:
                with contextlib.suppress(Unavailable, Unknown):
                    self._expect(key, await _read(self._connection_at(connections, cursor + 1), key))
            if not is_done:
                cursor += 1
            await self._wait(until, self._pause_s if is_done else _AFTER_REFUSAL_S)
        for connection in connections.values():
            connection.close()

    def _connection_at(self, connections: dict[int, Connection], cursor: int) -> Connection:
        node = self.nodes[cursor % len(self.nodes)]
        return connections.setdefault(node, self._connection(node, _TRY_TIMEOUT_S))

    def _connection(self, node: int, timeout_s: float) -> Connection:
        return self._cluster.connection(node, timeout_s)

    async def _wait(self, until: asyncio.Event, seconds: float) -> None:
        if seconds:
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(until.wait(), seconds)

    async def _write(self, connection: Connection, key: str, rng: random.Random) -> bool:
        """Write the key, and return whether the write was acknowledged."""
        self._count += 1
        value = f"{self._count}/" + "v" * rng.randrange(self._value_bytes_max)
        allowed = self.allowed[key]
        try:
            status = (await connection.request("PUT", f"/key/{key}", value.encode())).status
        except Unavailable:
            self.refused += 1
            return False
        except Unknown:
            status = 504
        if status == 200:
            allowed.acknowledged = value
            self.acknowledged += 1
            return True
        if status == 504:
            allowed.possible.append(value)
            self.unknown += 1
        else:
            self.refused += 1
        return False

    def _expect(self, key: str, value: str | None) -> None:
        self.reads += 1
        if not self.allowed[key].allows(value):
            self.violations.append(self._describe_mismatch(key, value))

    def _describe_mismatch(self, key: str, value: str | None) -> str:
        allowed = self.allowed[key]
        possible = "".join(f" or {_short(one)}" for one in allowed.possible)
        return f"{key} is {_short(value)}, not {_short(allowed.acknowledged)}{possible}"

    # Verification, while no writer is running.

    def check(self) -> list[str]:
        """Read every key linearizably, and return a message for each value that is not allowed.

        The values that were read become the expected ones. Raises TimeoutError if a key cannot be read.
        """
        return asyncio.run(self._check_all())

    async def _check_all(self) -> list[str]:
        found = await asyncio.gather(*(self._check(keys, cursor) for cursor, keys in enumerate(self._keys)))
        return [message for messages in found for message in messages]

    async def _check(self, keys: list[str], cursor: int) -> list[str]:
        connection = self._connection(self.nodes[cursor % len(self.nodes)], _TRY_TIMEOUT_S)
        messages = []
        for key in keys:
            value = await _read_with_retries(connection, key)
            allowed = self.allowed[key]
            if not allowed.allows(value):
                messages.append(self._describe_mismatch(key, value))
            allowed.acknowledged, allowed.possible = value, []
        connection.close()
        return messages


def _rotated(keys: list[str], rng: random.Random) -> Iterator[str]:
    """Yield all keys in turn, starting with a random one."""
    start = rng.randrange(len(keys))
    yield from keys[start:]
    yield from keys[:start]


def _short(value: str | None) -> str:
    return "missing" if value is None else value.partition("/")[0]


async def _read(connection: Connection, key: str) -> str | None:
    response = await connection.request("GET", f"/key/{key}", headers=_RAW)
    if response.status not in (200, 404):
        raise Unavailable(f"{connection.address} answered {response.status}")
    return response.body.decode() if response.status == 200 else None


async def _read_with_retries(connection: Connection, key: str) -> str | None:
    deadline_ns = deadline_after_ms(_READ_WITHIN_MS)
    while ms_until(deadline_ns) > 0:
        with contextlib.suppress(Unavailable, Unknown):
            return await _read(connection, key)
        await asyncio.sleep(_AFTER_REFUSAL_S)
    raise TimeoutError(f"{connection.address} did not serve a read of {key} within {_READ_WITHIN_MS} ms")
