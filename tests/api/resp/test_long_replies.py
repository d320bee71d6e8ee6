"""Replies with many elements are sent in chunks."""

from __future__ import annotations

import asyncio

import pytest

from tests.api.conversation import until
from tests.api.resp.client import PatientClient
from vaultdb.api.resp import long_replies
from vaultdb.api.resp.replies import encode

ELEMENTS = [b"%0100d" % number for number in range(3_000)]


@pytest.mark.parametrize("keeps_reading", [True, False])
def test_a_long_reply_waits_for_its_client_and_is_not_interrupted(keeps_reading: bool) -> None:
    async def run() -> None:
        client = PatientClient()
        await client.ask(("RPUSH", "list", *ELEMENTS))
        write = client.client.write
        client.client.write = lambda data: (write(data), client.protocol.pause_writing())
        client.send(("LRANGE", "list", 0, -1), ("LLEN", "list"))
        await until(lambda: client.client.received)
        await client.settle()
        assert ELEMENTS[-1] not in client.client.received
        client.client.write = write
        if keeps_reading:
            client.session.subscriber.push([b"message"])
            client.protocol.resume_writing()
            assert await client.replies() == [ELEMENTS, len(ELEMENTS), [b"message"]]
        else:
            client.protocol.connection_lost(None)
            await until(lambda: not client.protocol.dispatcher.is_busy)

    asyncio.run(run())


@pytest.mark.parametrize("reply", [{b"entries": [b"x"] * 9_000}, [[[b"x"] * 30] * 30] * 30], ids=["in a map", "nested"])
def test_elements_count_at_every_depth(reply: object) -> None:
    parts = [*long_replies._encode([reply], 3)]
    assert long_replies.is_long([reply])
    assert b"".join(parts) == encode(reply, 3)
    assert max(part.count(b"x") for part in parts) <= 1_024
