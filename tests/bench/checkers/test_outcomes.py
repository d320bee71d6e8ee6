"""The checker of the client's outcomes allows exactly what the manual allows."""

from __future__ import annotations

import pytest

from bench.checkers.outcomes import ReportedWrite, check_outcomes
from vaultdb.errors import Forbidden, Incomplete, Unauthorized, Unavailable, Undecided, Unknown, Unreadable


@pytest.mark.parametrize(
    ("error", "allowed"),
    [
        (None, [1]),
        (Unreadable(""), [1]),
        (Undecided(""), [0, 1]),
        (Incomplete(1, Forbidden("")), [0, 1]),
        (TimeoutError(), [0, 1]),
        (Unavailable(""), [0]),
        (Unknown(""), [0]),
    ],
)
def test_how_often_a_write_may_appear(error: BaseException | None, allowed: list[int]) -> None:
    assert [count for count in range(3) if not check_outcomes([ReportedWrite("k", error)], {"k": count})] == allowed


def test_unauthorized_is_right_only_while_the_token_file_is_invalid() -> None:
    write = ReportedWrite("k", Unauthorized(""), 10, 20)
    assert not check_outcomes([write], {}, [(15, 30)])
    assert check_outcomes([write], {}, [(21, 30)])
    assert check_outcomes([write], {"k": 1}, [(15, 30)])
