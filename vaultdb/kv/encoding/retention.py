"""Retention rules, which say for which keys old versions are retained, and for how long.

The cluster stores the rules under RETENTION_KEY, as a JSON array of [prefix in hexadecimal, age in ms, count]. The rule
with the longest matching prefix applies to a key.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass

from vaultdb.errors import CorruptData
from vaultdb.kv.commands import end_of_prefix


@dataclass(frozen=True, order=True)
class PrefixRule:
    """A rule that keeps old versions of the keys under `prefix`, as long as they are within both `age_ms` and `count`.

    A limit of 0 is no limit.
    """

    prefix: bytes
    age_ms: int = 0
    count: int = 0


def encode_rules(rules: Iterable[PrefixRule]) -> bytes:
    return json.dumps([[rule.prefix.hex(), rule.age_ms, rule.count] for rule in sorted(rules)]).encode()


def decode_rules(value: bytes | None) -> list[PrefixRule]:
    """Return the stored rules, sorted by prefix. Raise CorruptData if they cannot be read."""
    if value is None:
        return []
    try:
        return [
            PrefixRule(bytes.fromhex(prefix), int(age_ms), int(count)) for prefix, age_ms, count in json.loads(value)
        ]
    except (ValueError, TypeError) as error:
        # The message can appear in /status, so it must not reveal the prefixes.
        raise CorruptData("the stored retention rules are damaged") from error


def longest_prefix(prefixes: Iterable[bytes], key: bytes) -> bytes | None:
    """Return the longest of `prefixes` that `key` starts with, or None."""
    return max((prefix for prefix in prefixes if key.startswith(prefix)), key=len, default=None)


def prefix_ranges(prefixes: Collection[bytes]) -> Iterator[tuple[bytes, bytes, bytes | None]]:
    """Split the key space into ranges, and yield (start, end, longest matching prefix or None) for each."""
    edges = sorted({b"", *prefixes, *map(end_of_prefix, prefixes)})
    for start, end in zip(edges, [*edges[1:], b""], strict=True):
        yield start, end, longest_prefix(prefixes, start)
