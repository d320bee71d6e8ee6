"""Copies the keys of a Redis server into a cluster, with their remaining time to live.

Each key appears as a whole, so copying it twice is harmless. An interrupted import can therefore resume from its last
cursor.
"""

from __future__ import annotations

import re
import secrets
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

import hiredis

from vaultdb import limits
from vaultdb.errors import Unavailable, Unknown
from vaultdb.files import part_writer
from vaultdb.files.redis_client import RedisAddress, RedisClient, RedisRequest
from vaultdb.files.redis_collections import KINDS, CollectionSource, as_dict
from vaultdb.kv.encoding import hashes, parts
from vaultdb.net.tls import Trust
from vaultdb.net.tokens import NO_TOKEN, TokenSource
from vaultdb.runtime.clock import deadline_after_ms, ms_until, sleep_ms

STEP_KEYS = 500
_VALUES_AT_ONCE = 64
"""The number of values fetched together. A value that VaultDB accepts has at most 1 MiB, so they total at most 64
MiB.
"""
_FIELDS_AT_ONCE = 128
"""A hash with more fields is read in pages."""
_RETRY_TIMEOUT_MS = 30_000
"""How long writes are retried while the cluster is unavailable."""
_PAUSE_MS = 100
_GONE = (-2, 0)
"""The PTTL replies for a key that does not exist, or has less than a millisecond left."""
_HYPERLOGLOG = (b"HYLL\0", b"HYLL\1")
"""The beginnings of a dense and a sparse HyperLogLog, whose type in Redis is string."""
EXISTS = "a key that already has a different value in VaultDB"
EXPIRING_FIELDS = "a hash with fields that expire"
_MOVED = ("MOVED ", "ASK ", "TRYAGAIN ")
_MOVING = "a key that is moving to another node of its cluster"
_RATE_LIMITED = re.compile(r"is limited to [1-9]\d* [a-z ]+ a second")
_PERMANENT_ERRORS = ("ERR ", "WRONGTYPE ", "NOPERM ")
"""The prefixes of Redis error replies that a retry would not fix."""


class CopyProgress(NamedTuple):
    cursor: int
    """The cursor from which to continue, or 0 if everything has been copied."""
    copied: int
    skipped: list[tuple[bytes, str]]
    """The keys that were not copied, each with the reason."""
    hyperloglogs: int = 0
    """The number of copied strings that hold a HyperLogLog."""


class ImportTarget:
    """Writes to any node of a cluster, and switches to the next one if a node fails."""

    def __init__(
        self, addresses: Sequence[RedisAddress], trust: Trust | None = None, login: TokenSource = NO_TOKEN
    ) -> None:
        """`trust` is None if the nodes do not speak TLS. The token of `login` is read again for each connection."""
        self._login = login
        self._trust = trust
        self._addresses = list(addresses)
        self._client: RedisClient | None = None

    def pipeline(self, requests: Sequence[RedisRequest]) -> list[Any]:
        """Execute commands that are safe to repeat, and return their replies. Temporary errors are retried, and
        permanent ones are returned as hiredis.ReplyError. Raises Unavailable after half a minute of retries, but
        waits as long as necessary for a rate limit.
        """
        deadline_ns = deadline_after_ms(_RETRY_TIMEOUT_MS)
        replies: list[Any] = [None] * len(requests)
        pending = list(range(len(requests)))
        while True:
            try:
                if self._client is None:
                    address = self._addresses[0]._replace(password=self._login.reload() or self._addresses[0].password)
                    self._client = RedisClient(address, trust=self._trust)
                for at, reply in zip(pending, self._client.pipeline([requests[at] for at in pending]), strict=True):
                    replies[at] = reply
                failed = (at for at in pending if isinstance(replies[at], hiredis.ReplyError))
                pending = [at for at in failed if not str(replies[at]).startswith(_PERMANENT_ERRORS)]
                if not pending:
                    return replies
                fault: object = replies[pending[0]]
            except (Unavailable, Unknown) as error:
                fault = error
            if _RATE_LIMITED.search(str(fault)):
                deadline_ns = deadline_after_ms(_RETRY_TIMEOUT_MS)
            elif ms_until(deadline_ns) <= 0:
                raise Unavailable(f"could not write to the VaultDB cluster: {fault}")
            self.close()
            self._addresses.append(self._addresses.pop(0))
            sleep_ms(_PAUSE_MS)

    def close(self) -> None:
        if self._client is not None:
            self._client.close()
            self._client = None


class _Entry(NamedTuple):
    key: bytes
    """The key in the target, including the prefix."""
    value: bytes
    left_ms: int
    """The remaining time to live, or -1 if the key does not expire."""
    is_hash: bool


def copy(
    source: RedisClient,
    target: ImportTarget,
    *,
    pattern: str = "*",
    cursor: int = 0,
    prefix: str = "",
    overwrite: bool = False,
    persist_fields: bool = False,
    on_part: Callable[[bytes, int, int], None] = lambda *_: None,
) -> Iterator[CopyProgress]:
    """Copy all keys that match `pattern`, starting at `cursor` and prepending `prefix`. Yields the progress after each
    SCAN.

    A key that has a different value in the target is skipped, unless `overwrite` is set. So is a hash with expiring
    fields, unless `persist_fields` is set, because only whole keys can expire here. Raises Unavailable, or Unknown if
    the source does not respond. `on_part` gets the key, the part's number and the rows so far of a large collection.
    """
    collections = _CollectionCopier(source, target, prefix.encode(), overwrite, persist_fields, on_part)
    while True:
        after, keys = source.execute("SCAN", cursor, "MATCH", pattern, "COUNT", STEP_KEYS)
        cursor = int(after)
        copied, hyperloglogs, skipped = 0, 0, list[tuple[bytes, str]]()
        for first in range(0, len(keys), _VALUES_AT_ONCE):
            some = keys[first : first + _VALUES_AT_ONCE]
            entries: dict[bytes, _Entry] = {}
            kinds: dict[bytes, bytes] = {}
            found = dict(zip(some, _fetch(source, some), strict=True))
            if not persist_fields:
                found |= _with_field_ttls(source, found)
            for key, fetched in found.items():
                try:
                    if isinstance(entry := _entry(prefix.encode() + key, fetched), _Entry):
                        entries[key] = entry
                    elif entry is not None:
                        kinds[key] = entry
                except ValueError as error:
                    skipped.append((key, str(error)))
            faults = _write(target, list(entries.values()), overwrite=overwrite)
            outcomes = dict(zip(entries, faults, strict=True)) | collections.copy(kinds)
            skipped += [(key, fault) for key, fault in outcomes.items() if fault is not None]
            copied += [*outcomes.values()].count(None)
            hyperloglogs += sum(one.value.startswith(_HYPERLOGLOG) for key, one in entries.items() if not outcomes[key])
        yield CopyProgress(cursor, copied, skipped, hyperloglogs)
        if not cursor:
            return


@dataclass
class _CollectionCopier:
    source: RedisClient
    target: ImportTarget
    prefix: bytes
    overwrite: bool
    persist_fields: bool
    on_part: Callable[[bytes, int, int], None]

    def copy(self, kinds: Mapping[bytes, bytes]) -> dict[bytes, str | None]:
        """Copy keys of these types. Return, for each that still exists, None or the reason why it was left out."""
        outcomes: dict[bytes, str | None] = {}
        run, begun = secrets.token_hex(8), set[bytes]()
        found = (part for key, kind in kinds.items() for part in self._parts(key, kind, outcomes))
        for part, reply in part_writer.write(self.target, found, run, run, overwrite=self.overwrite):
            if reply != 1 or not part.more:
                outcomes[part.key[len(self.prefix) :]] = None if reply == 1 else EXISTS if reply == 0 else str(reply)
            if reply == 1:
                (begun.add if part.more else begun.discard)(part.key)
        if begun:
            self.target.pipeline([["DEL", *parts.temporary_keys(key)] for key in begun])
        return outcomes

    def _parts(self, key: bytes, kind: bytes, outcomes: dict[bytes, str | None]) -> Iterator[part_writer.KeyPart]:
        """Yield the parts of a key, until it has an outcome."""
        reader, count = CollectionSource(self.source, key), 0
        try:
            for part in parts.split(kind.decode(), self._fields(reader, key) if kind == b"hash" else reader.rows(kind)):
                left_ms = -1 if part.more else reader.ask("PTTL", key)
                if key in outcomes or left_ms in _GONE or not part.sections:
                    return
                packed = part._replace(ttl_ms=max(0, left_ms)).packed()
                if len(packed) > parts.PACKED_BYTES_MAX:
                    raise ValueError(f"an element of more than {limits.VALUE_BYTES_MAX // limits.MIB} MiB")
                yield part_writer.KeyPart(self.prefix + key, packed, part.more)
                count += sum(map(len, part.sections.values()))
                self.on_part(key, part.number, count)
        except ValueError as error:
            outcomes[key] = str(error)
        except hiredis.ReplyError as error:
            if not str(error).startswith(("ERR no such key", "NOGROUP ", "NOPERM ")) and not _concerns_key(str(error)):
                raise Unavailable(f"could not read the keys of {self.source.address}: {error}") from error
            outcomes[key] = _reason(error)

    def _fields(self, reader: CollectionSource, key: bytes) -> Iterator[parts.Row]:
        for page in reader.scan("HSCAN"):
            fetched = _Fetched(b"hash", reader.ask("PTTL", key), page)
            if not self.persist_fields:
                fetched = _with_field_ttls(self.source, {key: fetched}).get(key, fetched)
            yield from ((parts.ELEMENTS, [*pair]) for pair in as_dict(_checked_value(fetched)).items())


def _write(target: ImportTarget, entries: Sequence[_Entry], *, overwrite: bool) -> list[str | None]:
    """Write the entries. Returns, for each, None if it was written or else the reason why not."""
    replies = target.pipeline([_first_write(entry, overwrite=overwrite) for entry in entries])
    # An existing key with the same value counts as copied: an interrupted import, or a write whose reply was lost, put
    # it there.
    if there := [number for number, reply in enumerate(replies) if _has_failed_condition(reply)]:
        requests = [*map(_repeated_write, _in_stored_order(target, [entries[number] for number in there]))]
        for number, reply in zip(there, target.pipeline(requests), strict=True):
            replies[number] = EXISTS if _has_failed_condition(reply) else reply
    done = (number for number, reply in enumerate(replies) if isinstance(reply, list))  # by VAULT.TXN
    if unfinished := [number for number in done if _lacks_ttl(entries[number])]:
        lacking = [entries[number] for number in unfinished]
        requests = [["PEXPIRE", one.key, one.left_ms] if one.left_ms > 0 else ["PERSIST", one.key] for one in lacking]
        for number, reply in zip(unfinished, target.pipeline(requests), strict=True):
            replies[number] = reply
    return [str(reply) if isinstance(reply, hiredis.ReplyError | str) else None for reply in replies]


def _first_write(entry: _Entry, *, overwrite: bool) -> RedisRequest:
    """SET would make a hash a string, so a hash is written like a value over HTTP."""
    if entry.is_hash:
        return ["VAULT.TXN", *(() if overwrite else ("IF", "MISSING", entry.key)), "THEN", *_put(entry)]
    return ["SET", entry.key, entry.value, *(() if overwrite else ("NX",)), *_ttl("PX", entry.left_ms)]


def _repeated_write(entry: _Entry) -> RedisRequest:
    """Return a request that succeeds if the key has this value already, and then renews its ttl if it can."""
    then = ["GET", entry.key] if _would_become_hash(entry) else _put(entry)
    return ["VAULT.TXN", "IF", "VALUE", entry.key, "=", entry.value, "THEN", *then]


def _put(entry: _Entry) -> RedisRequest:
    return ["PUT", entry.key, entry.value, *_ttl("TTL", min(entry.left_ms, limits.TTL_MS_MAX))]


def _would_become_hash(entry: _Entry) -> bool:
    return not entry.is_hash and hashes.decode_hash(entry.value) is not None


def _lacks_ttl(entry: _Entry) -> bool:
    """Return whether VAULT.TXN has been unable to give the key its ttl."""
    return entry.left_ms > limits.TTL_MS_MAX or _would_become_hash(entry)


def _has_failed_condition(reply: Any) -> bool:
    return reply is None or (isinstance(reply, list) and not reply[1])


def _in_stored_order(target: ImportTarget, entries: Sequence[_Entry]) -> Iterator[_Entry]:
    """Yield the entries, with the stored value in place of each hash that has the same fields. Redis lists fields in
    another order after a restart or a resize, and on a replica.
    """
    requests: list[RedisRequest] = [["GET", entry.key] for entry in entries if entry.is_hash]
    values = iter(target.pipeline(requests) if requests else ())
    for entry in entries:
        stored: Any = next(values) if entry.is_hash else None
        is_same = isinstance(stored, bytes) and hashes.decode_hash(stored) == hashes.decode_hash(entry.value)
        yield entry._replace(value=stored) if is_same else entry


def _ttl(word: str, left_ms: int) -> list[str | int]:
    return [word, left_ms] if left_ms > 0 else []


class _Fetched(NamedTuple):
    kind: Any
    left_ms: Any
    value: Any
    """The value of the Redis key: bytes for a string, a list of alternating fields and values for a hash, None if the
    key is gone, or a number if it was not fetched. Like the other attributes, it
    may be a hiredis.ReplyError instead.
    """
    field_ttls: Any = None
    """The time to live of each field of a hash, as HPTTL returns it. None if the key is not a hash, or HPTTL was not
    used.
    """


def _fetch(source: RedisClient, keys: Sequence[bytes]) -> list[_Fetched]:
    requests: list[RedisRequest] = []
    for key in keys:
        requests += [["TYPE", key], ["PTTL", key], ["STRLEN", key]]
    metadata = source.pipeline(requests)
    hash_keys = [key for key, kind in zip(keys, metadata[::3], strict=True) if kind == b"hash"]
    lengths = zip(hash_keys, source.pipeline([["HLEN", key] for key in hash_keys]), strict=True)
    paged = {key for key, length in lengths if isinstance(length, int) and length > _FIELDS_AT_ONCE}
    wanted: list[RedisRequest] = []
    for key, kind, length in zip(keys, metadata[::3], metadata[2::3], strict=True):
        if kind == b"string" and isinstance(length, int) and length <= limits.VALUE_BYTES_MAX:
            wanted.append(["GET", key])
        else:
            wanted.append(["HGETALL", key] if kind == b"hash" and key not in paged else ["PTTL", key])
    answers = [
        _scan_hash(source, key) if key in paged else answer
        for key, answer in zip(keys, source.pipeline(wanted), strict=True)
    ]
    for reply in (*metadata, *answers):
        if isinstance(reply, hiredis.ReplyError) and not _concerns_key(str(reply)):
            raise Unavailable(f"could not list the keys of {source.address}: {reply}")
    # If STRLEN failed, the string was not fetched, so report that error in place of its value.
    values = [
        length if kind == b"string" and isinstance(length, hiredis.ReplyError) else answer
        for kind, length, answer in zip(metadata[::3], metadata[2::3], answers, strict=True)
    ]
    return [_Fetched(*row) for row in zip(metadata[::3], metadata[1::3], values, strict=True)]


def _scan_hash(source: RedisClient, key: bytes) -> Any:
    """Return the fields and values of a hash, an error, or a number if it is too large for a single value."""
    flat, size_bytes = [], 0
    try:
        for page in CollectionSource(source, key).scan("HSCAN"):
            flat += page
            if (size_bytes := size_bytes + sum(map(len, page))) > limits.VALUE_BYTES_MAX:
                return size_bytes
    except hiredis.ReplyError as error:
        return error
    return flat


def _with_field_ttls(source: RedisClient, found: Mapping[bytes, _Fetched]) -> dict[bytes, _Fetched]:
    """Return the hashes in `found` with the ttls of their fields added. Field ttls exist since Redis 7.4 and
    Valkey 9.
    """
    fields = {key: one.value[::2] for key, one in found.items() if isinstance(one.value, list) and one.value}
    replies = source.pipeline([["HPTTL", key, "FIELDS", len(names), *names] for key, names in fields.items()])
    for reply in replies:
        if isinstance(reply, hiredis.ReplyError) and not _concerns_key(str(reply)):
            if "unknown command" in str(reply).lower():
                return {}
            raise Unavailable(
                f"could not check whether hash fields on {source.address} expire: {reply}; allow the Redis user to run"
                " HPTTL, or use --persist-fields to copy all fields without expiry"
            )
    return {key: found[key]._replace(field_ttls=reply) for key, reply in zip(fields, replies, strict=True)}


def _concerns_key(error: str) -> bool:
    """Return whether a Redis error affects only one key, because that key is moving to another node, has changed its
    type, or is forbidden to this user.
    """
    return error.startswith((*_MOVED, "WRONGTYPE ")) or (error.startswith("NOPERM ") and " key" in error)


def _reason(error: hiredis.ReplyError) -> str:
    return _MOVING if str(error).startswith(_MOVED) else str(error)


def _checked_value(fetched: _Fetched) -> Any:
    """Return the value without any expired fields. Raises ValueError with the reason if it cannot be copied."""
    for part in fetched:
        if isinstance(part, hiredis.ReplyError):
            raise ValueError(_reason(part))
    _, left_ms, value, field_ttls = fetched
    if field_ttls:
        # A field that outlives its key loses nothing. One that is gone has expired or was deleted after it was read.
        if any(ttl_ms > 0 and not 0 <= left_ms <= ttl_ms for ttl_ms in field_ttls):
            raise ValueError(EXPIRING_FIELDS)
        value = [part for number, part in enumerate(value) if field_ttls[number // 2] not in _GONE]
    return value


def _entry(key: bytes, fetched: _Fetched) -> _Entry | bytes | None:
    """Convert a fetched key to an entry. Return its type instead if it must be copied in parts, or None if it has been
    deleted meanwhile. Raises ValueError with the reason if it cannot be copied.
    """
    kind, left_ms, value = fetched.kind, fetched.left_ms, _checked_value(fetched)
    if left_ms in _GONE or kind == b"none" or value is None or value == []:
        return None
    if kind not in (b"string", *KINDS):
        raise ValueError(f"a {kind.decode()}")
    if not 0 < len(key) <= limits.KEY_BYTES_MAX:
        raise ValueError(f"a key that is empty or longer than {limits.KEY_BYTES_MAX // limits.KIB} KiB")
    if isinstance(value, list):
        value = hashes.encode_hash(as_dict(value))
    if not isinstance(value, bytes) or len(value) > limits.VALUE_BYTES_MAX:
        if kind in KINDS:
            return bytes(kind)
        raise ValueError(f"a value of more than {limits.VALUE_BYTES_MAX // limits.MIB} MiB")
    return _Entry(key, value, min(left_ms, limits.REDIS_TTL_MS_MAX), kind == b"hash")
