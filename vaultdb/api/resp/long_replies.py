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


def is_long(replies: list[Reply]) -> bool:
    """Return whether any of the replies has more elements, at any depth, than are encoded in one step."""
    return any(
        len(reply) > loop_slices.STEP_ITEMS or (isinstance(reply, list) and is_long(reply))
        for reply in replies
        if isinstance(reply, _AGGREGATES)
    )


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
        if not is_long(step):
            yield b"".join([encode(reply, protocol) for reply in step])
            continue
        for reply in step:
            header, elements = split_aggregate(reply, protocol) if is_long([reply]) else (b"", [reply])
            yield header
            yield from _encode(elements, protocol)
