"""Finds the longest lists in a range, and the consumer groups with the most undelivered entries.

There is no index of types, so this reads the keys in order, with bounded work. A small range is read completely. After
_EXACT_WORK, a batch that has only similar keys and no queue makes it skip the other keys of that kind, so that it finds
`rq:queue:mail` behind a million `rq:job:…`. After _WORK_MAX, it stops.
"""

from __future__ import annotations

import re
from collections.abc import AsyncGenerator
from contextlib import aclosing, closing
from heapq import nlargest
from os.path import commonprefix
from typing import Any, cast

from vaultdb import limits
from vaultdb.api.model.node import Node
from vaultdb.api.model.ranges import Range
from vaultdb.api.model.scans import Row, ScanSpec
from vaultdb.api.resp.elements import ElementReader
from vaultdb.kv.commands import end_of_prefix
from vaultdb.kv.encoding import parts
from vaultdb.kv.encoding.pages import parse_summary
from vaultdb.kv.store import VALUE_FIELD

ROWS_MAX = 10
"""The most lists, and the most groups, in a report."""
_STREAMS_MAX = 50
"""The most streams whose groups are read. The longest are chosen."""
_BATCH_KEYS = 100
_EXACT_WORK = 5_000
_WORK_MAX = 15_000
"""Each key counts as one unit of work, and so does each KiB of values."""
_NUMBER = re.compile(rb"(?<![A-Za-z0-9])[0-9]")
_WORD = re.compile(rb"[A-Za-z0-9]*")

_Queues = dict[str, list[tuple[int, bytes]]]
"""The length and the key of each list and stream, by type."""


async def report(node: Node, spec: ScanSpec) -> dict[str, Any]:
    """Return a `replies.Backlog`, ready for msgspec. It counts as one read. Raises Rejected."""
    node = cast(Node, node.reserve_reads(1))
    queues, is_complete = await _find_queues(node, spec)
    streams = [key for _, key in nlargest(_STREAMS_MAX, queues["stream"])]
    groups: list[dict[str, Any]] = []
    if streams:
        with closing(node.page_reader(streams)) as reader:
            for key, found in zip(streams, await reader.open_view(spec.level), strict=True):
                if found is not None and (summary := parse_summary(found[VALUE_FIELD])) and summary.kind == "stream":
                    described = await ElementReader(reader, key, found).groups()
                    groups += ({"key": parts.to_json(key), **group} for group in described if any(_waiting(group)))
                    groups = nlargest(ROWS_MAX, groups, key=_waiting)
    return {
        "lists": [{"key": parts.to_json(key), "length": length} for length, key in nlargest(ROWS_MAX, queues["list"])],
        "groups": groups,
        "complete": is_complete and len(streams) == len(queues["stream"]),
    }


def _waiting(group: dict[str, Any]) -> tuple[int, int]:
    return group["undelivered"], group["pending"]


async def _find_queues(node: Node, spec: ScanSpec) -> tuple[_Queues, bool]:
    """Return the lists and streams that were found, and whether every key was examined."""
    queues: _Queues = {"list": [], "stream": []}
    (start, end), work, is_complete = spec.range, 0, True
    while not end or start < end:
        batches = node.scans.rows(ScanSpec(Range(start, end), spec.level, _BATCH_KEYS))
        async with aclosing(cast("AsyncGenerator[list[Row]]", batches)):
            async for rows in batches:
                if work >= _WORK_MAX:
                    return queues, False
                work += len(rows) + sum(len(value or b"") for _, value, _ in rows) // limits.KIB
                has_queue = False
                for key, value, _ in rows:
                    if (summary := parse_summary(value)) and summary.kind in queues:
                        queues[summary.kind].append((summary.length, key))
                        has_queue = True
                if work > _EXACT_WORK and not has_queue and (start := _after_similar(rows, len(spec.range.start))):
                    is_complete = False
                    break
            else:
                break
    return queues, is_complete


def _after_similar(rows: list[Row], prefix_length: int) -> bytes:
    """Return the first key after those that resemble `rows`, or b"" if the rows have too little in common.

    Keys are similar if they are equal up to a number (`job:17`, `job:9:log`), or else up to the first letter of an id
    (`job:a7f0`, `job:ab12`). The word in which the rows begin to differ counts as an id if it has many values.
    """
    if len(rows) < 2:
        return b""
    common = commonprefix([rows[0][0], rows[-1][0]]) or b""  # noqa: RUF071  not paths
    if number := _NUMBER.search(common, prefix_length):
        return end_of_prefix(common[: number.start()] + b"9")
    word = max(prefix_length, len(common) - len(_word_at(common[::-1], 0)))
    if word < len(common) and len({_word_at(key, word) for key, _, _ in rows}) > len(rows) // 4:
        return end_of_prefix(common[: word + 1])
    return b""


def _word_at(key: bytes, position: int) -> bytes:
    return cast("re.Match[bytes]", _WORD.match(key, position))[0]
