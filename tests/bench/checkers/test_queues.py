"""The checker of queues accepts what concurrency and lost replies explain, and nothing else."""

from __future__ import annotations

import pytest

from bench.checkers.queues import QueueContents, QueueHistory, QueueOp, check

PUSHES = [QueueOp("a", 0, 2), QueueOp("b", 1, 3), QueueOp("c", 4, 5), QueueOp("u", 0)]


@pytest.mark.parametrize(
    ("popped", "waiting", "taken", "unknown_pops", "message"),
    [
        ("ba", "cu", "ba", 0, None),
        ("b", "c", "ab", 1, None),
        ("b", "c", None, 1, None),
        ("b", "c", "b", 1, "1 acknowledged elements were lost, such as a"),
        ("", "c", None, 1, "2 acknowledged elements were lost, such as a"),
        ("aab", "c", None, 0, "a left the queue 2 times"),
        ("a", "bc", "ab", 1, "b left the queue 2 times"),
        ("acb", "", None, 0, "c overtook b"),
        ("ac", "b", None, 0, "c overtook b"),
        ("abc", "x", None, 0, "x was never pushed, or its push was refused"),
    ],
)
def test_a_history(popped: str, waiting: str, taken: str | None, unknown_pops: int, message: str | None) -> None:
    pops = [QueueOp(element, 10 + 2 * at, 11 + 2 * at) for at, element in enumerate(popped)]
    found = check(QueueHistory(PUSHES, pops, unknown_pops), QueueContents(waiting, taken))
    assert list(found) == ([message] if message else [])
