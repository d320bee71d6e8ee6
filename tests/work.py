"""Measures work without a clock."""

import sys
from collections.abc import Callable
from typing import Any


def lines_executed(function: Callable[[], object]) -> int:
    """Call `function`, and return the number of lines of Python that this thread has executed meanwhile."""
    lines, earlier = 0, sys.gettrace()

    def trace(_: object, event: str, __: object) -> Any:
        nonlocal lines
        lines += event == "line"
        return trace

    sys.settrace(trace)
    try:
        function()
    finally:
        sys.settrace(earlier)
    return lines
