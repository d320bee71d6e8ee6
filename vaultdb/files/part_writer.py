"""Writes the parts of keys (kv/encoding/parts.py) to a cluster's Redis port, exactly once."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import cache
from typing import Any, NamedTuple, Protocol

from vaultdb.errors import VaultError, shown
from vaultdb.files.records import ImportRecord, PartRecord, UnreadableFile
from vaultdb.files.redis_client import RedisRequest
from vaultdb.files.store import TransferStore
from vaultdb.kv.encoding import parts

_BATCH_KEYS_MAX = 100


class Pipelined(Protocol):
    def pipeline(self, requests: Sequence[RedisRequest]) -> list[Any]: ...


class KeyPart(NamedTuple):
    key: bytes
    packed: bytes
    more: bool


class MixedSink:
    """A RecordSink that writes plain values over HTTP, and connects to the Redis port only if there are parts."""

    def __init__(
        self, store: TransferStore, connect: Callable[[], Pipelined], run: str, warn: Callable[[str], None]
    ) -> None:
        self._store, self._connect, self._run, self._warn = store, cache(connect), run, warn
        self._drops_marks = False
        """Whether marked strings are written as plain values, because the Redis port has not accepted them."""

    def put(self, group: Sequence[ImportRecord], name: str) -> int:
        if self._drops_marks:
            group = [*map(_without_mark, group)]
        if found := [KeyPart(one.key.encode(), one.value, one.more) for one in group if isinstance(one, PartRecord)]:
            try:
                for part, reply in write(self._connect(), found, self._run, name, overwrite=True):
                    if reply != 1:
                        raise UnreadableFile(f"the key {shown(part.key)} was refused: {reply}")
            except VaultError as error:
                if any(isinstance(_without_mark(one), PartRecord) for one in group):
                    raise
                self._warn(f"Strings that look like hashes are imported over HTTP, and become hashes. Cause: {error}")
                self._drops_marks = True
                return self.put(group, name)
            # If a key is repeated, its last record wins.
            group = [one for one in {one.key: one for one in group}.values() if not isinstance(one, PartRecord)]
        return self._store.put(group, name) if group else self._store.revision(found[-1].key.decode())


def _without_mark(record: ImportRecord) -> ImportRecord:
    """Return a marked string without a ttl as a plain value, and any other record unchanged."""
    if isinstance(record, PartRecord) and (part := parts.parse(record.value)).is_marked and not part.ttl_ms:
        return ImportRecord(record.location, record.key, part.sections[parts.ELEMENTS][0])
    return record


def write(
    target: Pipelined, found: Iterable[KeyPart], run: str, name: str, *, overwrite: bool
) -> Iterator[tuple[KeyPart, Any]]:
    """Write parts in batches, and yield each with its reply: 1, 0 if the key keeps a different value, or an error.

    `run` must be the same for all parts of a key. A second call with the same `name` and parts writes nothing.
    """

    def send(batch: list[KeyPart], idempotency_key: str) -> list[Any]:
        words = [word for key, packed, _ in batch for word in (key, packed)]
        mode = "REPLACE" if overwrite else "NX"
        (reply,) = target.pipeline([["VAULT.IDEMPOTENT", idempotency_key, "VAULT.IMPORT", run, mode, *words]])
        if isinstance(reply, list):
            return reply
        if len(batch) == 1:
            return [reply]
        # One key, such as a forbidden one, makes the whole command fail.
        return [send([one], f"{idempotency_key}-{at}")[0] for at, one in enumerate(batch)]

    for number, batch in enumerate(_batches(found)):
        yield from zip(batch, send(batch, f"{name}-parts-{number}"), strict=True)


def _batches(found: Iterable[KeyPart]) -> Iterator[list[KeyPart]]:
    """A full part ends its batch, because each of its rows may change another page."""
    batch, size_bytes = [], 0
    for part in found:
        batch.append(part)
        size_bytes += len(part.packed)
        if part.more or size_bytes >= parts.BYTES_MAX or len(batch) == _BATCH_KEYS_MAX:
            yield batch
            batch, size_bytes = [], 0
    if batch:
        yield batch
