"""Sends replies with many elements in time slices, so that other clients are served meanwhile."""

from __future__ import annotations

from collections.abc import Iterator

from vaultdb import limits
from vaultdb.api.resp.replies import Reply, encode, split_aggregate
from vaultdb.api.resp.writer import RespWriter
from vaultdb.runtime import loop_slices

_JOB = "Redis reply"
_CHUNK_BYTES = 64 * limits.KIB
_AGGREGATES = (list, dict)
_STEP_ELEMENTS = 8 * loop_slices.STEP_ITEMS


def is_long(replies: list[Reply]) -> bool:
    """Return whether any of the replies has more elements, at any depth, than are encoded in one step."""
    for reply in replies:
        if isinstance(reply, _AGGREGATES) and (len(reply) > loop_slices.STEP_ITEMS or _exceeds_step(reply)):
            return True
    return False


def _exceeds_step(reply: Reply) -> bool:
    """Return whether a list or dict has too many elements for one step, counting those at all depths."""
    aggregates, count = [reply], 0
    for one in aggregates:
        if (count := count + len(one)) > _STEP_ELEMENTS:
            return True
        aggregates += [part for part in (one.values() if type(one) is dict else one) if isinstance(part, _AGGREGATES)]
    return False


async def send_in_slices(replies: list[Reply], protocol: int, writer: RespWriter) -> None:
    """Send replies in chunks, as fast as the client reads them. Even joining the chunks would stall other clients."""
    chunk = bytearray()
    try:
        for part in _encode(replies, protocol):
            chunk += part
            if len(chunk) >= _CHUNK_BYTES:
                await writer.push(replies, bytes(chunk), has_more=True)
                chunk.clear()
            await loop_slices.checkpoint(_JOB)
        await writer.push(replies, bytes(chunk), has_more=False)
    finally:
        writer.abandon_push(replies)


def _encode(replies: list[Reply], protocol: int) -> Iterator[bytes]:
    for start in range(0, len(replies), loop_slices.STEP_ITEMS):
        step = replies[start : start + loop_slices.STEP_ITEMS]
        if not _exceeds_step(step):
            yield b"".join([encode(reply, protocol) for reply in step])
            continue
        for reply in step:
            if is_long([reply]):
                header, elements = split_aggregate(reply, protocol)
                yield header
                yield from _encode(elements, protocol)
            else:
                yield encode(reply, protocol)
