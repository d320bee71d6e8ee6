"""Encodes replies with many elements in time slices, so that other clients are served meanwhile."""

from __future__ import annotations

from vaultdb.api.resp.replies import EncodedReply, Reply, encode, split_aggregate
from vaultdb.runtime import loop_slices

_JOB = "Redis reply"
_AGGREGATES = (list, dict)


def is_long(replies: list[Reply]) -> bool:
    """Return whether any of the replies has more elements, at any depth, than are encoded in one step."""
    return any(
        len(reply) > loop_slices.STEP_ITEMS or (isinstance(reply, list) and is_long(reply))
        for reply in replies
        if isinstance(reply, _AGGREGATES)
    )


async def encode_in_slices(replies: list[Reply], protocol: int) -> list[Reply]:
    encoded = []
    for reply in replies:
        parts: list[bytes] = []
        await _encode(reply, protocol, parts)
        encoded.append(EncodedReply(b"".join(parts)))
    return encoded


async def _encode(reply: Reply, protocol: int, parts: list[bytes]) -> None:
    if not is_long([reply]):
        parts.append(encode(reply, protocol))
        return
    header, elements = split_aggregate(reply, protocol)
    parts.append(header)
    async for step in loop_slices.steps(_JOB, elements):
        if is_long(step):
            for element in step:
                await _encode(element, protocol, parts)
        else:
            parts.append(b"".join([encode(element, protocol) for element in step]))
