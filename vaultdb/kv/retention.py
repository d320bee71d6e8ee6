"""Rules of retention: which keys keep a past of their own, and how much of it. Pure.

The cluster keeps them under RETENTION_KEY, as a JSON array of [prefix in hexadecimal, age in ms, count]. Of all
prefixes that a key begins with, the longest decides.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass

from vaultdb.errors import CorruptData
from vaultdb.kv.commands import end_of_prefix


@dataclass(frozen=True, order=True)
class PrefixRule:
    """Changes are kept that are within both limits; 0 is no limit."""

    prefix: bytes
    age_ms: int = 0
    count: int = 0


def encode_rules(rules: Iterable[PrefixRule]) -> bytes:
    return json.dumps([[rule.prefix.hex(), rule.age_ms, rule.count] for rule in sorted(rules)]).encode()


def decode_rules(value: bytes | None) -> list[PrefixRule]:
    """In the order of their prefixes. Raises CorruptData."""
    if value is None:
        return []
    try:
        return [
            PrefixRule(bytes.fromhex(prefix), int(age_ms), int(count)) for prefix, age_ms, count in json.loads(value)
        ]
    except (ValueError, TypeError) as error:
        raise CorruptData(f"the rules of retention cannot be read: {value[:100]!r}") from error


def longest_prefix(prefixes: Iterable[bytes], key: bytes) -> bytes | None:
    """The longest prefix that `key` begins with."""
    return max((prefix for prefix in prefixes if key.startswith(prefix)), key=len, default=None)


def prefix_ranges(prefixes: Collection[bytes]) -> Iterator[tuple[bytes, bytes, bytes | None]]:
    """All keys in ranges, each with the longest of these prefixes that its keys begin with."""
    edges = sorted({b"", *prefixes, *map(end_of_prefix, prefixes)})
    for start, end in zip(edges, [*edges[1:], b""], strict=True):
        yield start, end, longest_prefix(prefixes, start)
