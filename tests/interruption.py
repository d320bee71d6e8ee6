"""Interrupts code between any two bytecode instructions, as another process that shares its memory could."""

from __future__ import annotations

import sys
from collections.abc import Callable
from types import FrameType, ModuleType
from typing import Any


def interrupted(action: Callable[[], Any], module: ModuleType, between: Callable[[], None]) -> Any:
    """Run `action`, and call `between` before each instruction that it executes in `module`."""

    def trace(frame: FrameType, event: str, _: object) -> Any:
        if frame.f_globals is not vars(module):
            return None
        frame.f_trace_opcodes = True
        if event == "opcode":
            between()
        return trace

    before = sys.gettrace()
    sys._getframe().f_trace_opcodes = True  # Python 3.12 needs this before the trace function is set
    sys.settrace(trace)
    try:
        return action()
    finally:
        sys.settrace(before)
