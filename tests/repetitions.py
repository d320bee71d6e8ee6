"""Selects the repetitions that `make test` leaves to `make test-long`.

`@pytest.mark.repeats("seed", "size")` declares that these parameters only repeat a check. Of the cases that differ in
nothing else, one stays quick, or as many as `quick=` says. Successive groups of cases take different values, so that
the quick tests still vary them. The choice is the same in every run.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterator, Sequence

import pytest

_REPEATING_FIXTURES = {"client", "frontend"}
"""Fixtures that repeat a test with implementations that must behave alike. They need no marker."""


def repetitions(items: Sequence[pytest.Item]) -> Iterator[pytest.Item]:
    """Yield the cases that are not long yet, and only repeat another such case."""
    functions: dict[str, list[pytest.Function]] = {}
    for item in items:
        if isinstance(item, pytest.Function) and hasattr(item, "callspec") and not item.get_closest_marker("long"):
            functions.setdefault(item.nodeid.partition("[")[0], []).append(item)
    for name, cases in functions.items():
        marker = cases[0].get_closest_marker("repeats") or pytest.mark.repeats.mark
        parameters = cases[0].callspec.params.keys()
        if unknown := set(marker.args) - parameters:
            raise pytest.UsageError(f"{name}: `repeats` names {sorted(unknown)}, which the test is not parametrized by")
        distinguishing = parameters - {*marker.args, *_REPEATING_FIXTURES}
        if distinguishing == parameters:
            continue
        groups: dict[tuple[int, ...], list[pytest.Function]] = {}
        for case in cases:  # Values are compared by identity, because they may be unhashable.
            groups.setdefault(tuple(id(case.callspec.params[one]) for one in distinguishing), []).append(case)
        quick = marker.kwargs.get("quick", 1)
        for first, group in enumerate(groups.values(), zlib.crc32(name.encode())):
            kept = {(first + number * len(group) // quick) % len(group) for number in range(quick)}
            yield from (case for number, case in enumerate(group) if number not in kept)
