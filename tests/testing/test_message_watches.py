"""Watches and the keys under which messages are published."""

from __future__ import annotations

from itertools import islice

import pytest

from vaultdb import Client, limits
from vaultdb.testing import MemoryNode

MESSAGES = limits.MESSAGE_PREFIX.decode()
NEWS = MESSAGES + "news"


@pytest.mark.parametrize("is_resumed", [False, True])
@pytest.mark.parametrize(
    ("prefix", "expected"),
    [
        (NEWS, [[NEWS], [NEWS], [NEWS]]),
        (MESSAGES, [[NEWS], [NEWS], [NEWS]]),
        ("\0", [[NEWS], [NEWS], ["\0a", NEWS, "\0z"]]),
        ("", [["\0a", "\0z", "price"], ["last"]]),
    ],
)
def test_only_a_watch_that_asks_for_messages_sees_them(
    prefix: str, expected: list[list[str]], is_resumed: bool
) -> None:
    """Release 0.2.0 documented that messages can be watched as keys that start with a NUL byte."""
    with MemoryNode() as node, Client(node.address) as client:

        def write() -> None:
            client.put(NEWS, b"hello")
            client.delete(NEWS)
            client.put_many({"price": b"1", "\0z": b"1", NEWS: b"bye", "\0a": b"1"})
            client.put("last", b"1")

        if is_resumed:
            write()
        with client.watch(prefix, from_revision=1) as watch:
            if not is_resumed:
                write()
            assert [list(event.changes) for event in islice(watch, len(expected))] == expected
