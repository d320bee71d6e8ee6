"""Holds the outcomes that the Python client has reported against docs/developing/client.md.

Each write increments a key of its own, so the final value of that key says how often the write was applied.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from vaultdb.errors import Unauthorized, Undecided, Unreadable, VaultError


class ReportedWrite(NamedTuple):
    key: str
    error: BaseException | None
    """The result or error of the call. Anything but a VaultError means that the program cancelled the call."""
    invoked_ns: int = 0
    returned_ns: int = 0


def check_outcomes(
    writes: Iterable[ReportedWrite], counts: Mapping[str, int], without_token: Sequence[tuple[int, int]] = ()
) -> list[str]:
    """Returns a message for each wrong outcome. `without_token` has the periods in which the token file was invalid."""
    wrong = []
    for key, error, invoked_ns, returned_ns in writes:
        if error is None or isinstance(error, Unreadable):
            allowed = {1}
        else:
            allowed = {0} if isinstance(error, VaultError) and not isinstance(error, Undecided) else {0, 1}
        if (count := counts.get(key, 0)) not in allowed:
            wrong.append(f"the write of {key} ended with {error or 'success'!r}, but was applied {count} times")
        had_token = not any(start_ns <= returned_ns and invoked_ns <= end_ns for start_ns, end_ns in without_token)
        if isinstance(error, Unauthorized) and had_token:
            wrong.append(f"the write of {key} raised {error!r}, although a valid token was in the file")
    return wrong
