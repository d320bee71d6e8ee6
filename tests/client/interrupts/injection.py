"""Finds the points at which CPython can run a signal handler, or asyncio can cancel a task, and acts at one of them."""

from __future__ import annotations

import asyncio
import dis
import sys
import types
from collections import Counter
from functools import cache

_TRACED = ("vaultdb.client", "vaultdb.net", "vaultdb.runtime", "contextlib", "threading", "socket")
_UNTRACED = ("vaultdb.testing", "logging", "importlib", "weakref", "asyncio")
_OCCURRENCES_MAX = 3
"""An instruction is a different point in each of its first executions."""


class Injector:
    """Lists the points that the code passes in `points`, and calls `action` at the point `target`."""

    def __init__(self, target, action):
        self.points = []
        self.has_acted = False
        self._target, self._action = target, action
        self._counts = Counter()
        self._root = None

    def start(self, root):
        """Begin to look at the calls that the frame `root` makes."""
        self._root = root

    def stop(self):
        self._root = None

    def _is_due(self, *place):
        self._counts[place] += 1
        if self._root is None or self.has_acted or self._counts[place] > _OCCURRENCES_MAX:
            return False
        self.points.append((*place, self._counts[place]))
        self.has_acted = self.points[-1] == self._target
        return self.has_acted


class Signals(Injector):
    """Acts like a signal handler: when a function starts, a loop repeats, or a call has returned through C code."""

    def start(self, root):
        super().start(root)
        self._previous = {}
        self._tracer = sys.gettrace()
        root.f_trace_opcodes = True  # Python 3.12 needs this before the trace function is set.
        sys.setprofile(self._profile)
        sys.settrace(self._enter)

    def stop(self):
        sys.settrace(self._tracer)
        sys.setprofile(None)
        self._previous.clear()
        super().stop()

    def _is_traced(self, frame):
        if not frame.f_globals["__name__"].startswith(_TRACED):
            return False
        while frame is not None and frame is not self._root:
            is_finalizer = frame.f_code.co_name == "__del__"  # Python discards the exceptions of a finalizer.
            if is_finalizer or frame.f_globals["__name__"].startswith(_UNTRACED):
                return False
            frame = frame.f_back
        return frame is not None

    def _enter(self, frame, _event, _argument):
        caller = self._previous.get(id(frame.f_back))
        if caller and caller.opname != "CALL_FUNCTION_EX" and frame.f_code.co_name not in ("__init__", "__new__"):
            self._previous[id(frame.f_back)] = None
        if self.has_acted or not self._is_traced(frame):
            return None
        frame.f_trace_opcodes, frame.f_trace_lines = True, False
        self._previous[id(frame)] = _instructions(frame.f_code).get(frame.f_lasti)
        return self._step

    def _step(self, frame, event, _argument):
        previous, code = self._previous.pop(id(frame), None), frame.f_code
        if event == "opcode" and self._root is not None:
            current = self._previous[id(frame)] = _instructions(code)[frame.f_lasti]
            if current.opname == "GET_AWAITABLE":  # The call has only created a coroutine.
                previous = None
            repeats = "JUMP_BACKWARD" in current.opname and "NO_INTERRUPT" not in current.opname
            if repeats or (
                previous and _checks_signals(previous) and _handler(code, previous) == _handler(code, current)
            ):
                self._reach(frame, "start" if previous and previous.opname == "RESUME" and not previous.arg else "step")
        return self._step

    def _profile(self, frame, event, _argument):
        if event == "c_return" and id(frame) in self._previous:
            self._previous[id(frame)] = None
            self._reach(frame, "return")

    def _reach(self, frame, kind):
        if self._is_due(frame.f_code.co_qualname, kind, frame.f_lineno, frame.f_lasti):
            self._action()


@cache
def _instructions(code):
    return {one.offset: one for one in dis.get_instructions(code)}


@cache
def _handlers(code):
    return dis.Bytecode(code).exception_entries


def _handler(code, instruction):
    return next((one.target for one in _handlers(code) if one.start <= instruction.offset < one.end), None)


def _checks_signals(instruction):
    if instruction.opname == "RESUME":
        return instruction.arg & 3 < 2  # not after `yield from` or `await`
    return instruction.opname in ("CALL", "CALL_KW", "CALL_FUNCTION_EX")


class Cancellations(Injector):
    """Cancels the task when it begins to wait, or when the result has arrived and the task has not seen it yet."""

    waits = 0

    @types.coroutine
    def drive(self, coroutine):
        task, error = asyncio.current_task(), None
        while True:
            try:
                future = coroutine.send(None) if error is None else coroutine.throw(error)
            except StopIteration:
                return
            self.waits, error = self.waits + (self._root is not None), None
            if self._root is not None and self._is_due("wait", "start", self.waits):
                task.cancel()
            elif self._root is not None and future is not None and self._is_due("wait", "end", self.waits):
                future.add_done_callback(lambda _: task.cancel())
            try:
                yield future
            except (Exception, asyncio.CancelledError) as thrown:  # noqa: BLE001 - It is passed on.
                error = thrown
