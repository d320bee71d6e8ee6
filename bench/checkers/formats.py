"""Reads histories in the two formats that are commonly used to compare linearizability checkers: Jepsen's log of a
register, and the log of a key-value store with `put`, `append` and `get` from Porcupine's tests.

    INFO  jepsen.util - 3 :invoke :cas [1 4]                              process, event, function, value; tabs between
    {:process 3, :type :invoke, :f :append, :key "0", :value "x 3 1 y"}
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from pathlib import Path

from bench.checkers.history import Changes, ModelCommand, RecordedOp, State

_REGISTER = re.compile(r"INFO\s+jepsen\.util - (?P<process>\d+)\s+:(?P<event>\w+)\s+:(?P<function>\w+)\s+(?P<value>.+)")
_STORE = re.compile(
    r'\{:process (?P<process>\d+), :type :(?P<event>\w+), :f :(?P<function>\w+), :key "(?P<key>.*)", '
    r":value (?P<value>.+)\}"
)


@dataclass(frozen=True, slots=True)
class LoggedCall:
    """An operation in either format. For `cas`, `values` holds the old and the new value."""

    function: str
    key: str
    values: tuple[str, ...] = ()

    @property
    def keys(self) -> frozenset[str]:
        return frozenset((self.key,))

    def __str__(self) -> str:
        return " ".join([self.function, self.key, *self.values])

    def step(self, state: State) -> tuple[object, Changes]:
        current = state.get(self.key, "")
        if self.function in ("read", "get"):
            return current, {}
        if self.function == "append":
            return True, {self.key: current + self.values[0]}
        if self.function == "cas" and current != self.values[0]:
            return False, {}
        return True, {self.key: self.values[-1]}


def read(path: Path) -> list[RecordedOp]:
    """Returns the operations of a recorded history, with line numbers as times. Raises ValueError."""
    history: list[RecordedOp] = []
    pending: dict[str, RecordedOp] = {}
    for number, line in enumerate(path.read_text(encoding="utf-8").splitlines(), start=1):
        match = _REGISTER.fullmatch(line) or _STORE.fullmatch(line)
        if match is None:
            raise ValueError(f"{path}:{number}: no event of a history: {line!r}")
        process, event, function, value = match.group("process", "event", "function", "value")
        if event == "invoke":
            command = _command(function, match.groupdict().get("key", "register"), value)
            pending[process] = RecordedOp(int(process), command, number)
            history.append(pending[process])
        elif event in ("ok", "fail"):
            operation = pending.pop(process)
            operation.returned_ns = number
            operation.output = _text(value) if function in ("read", "get") else event == "ok"
        elif event != "info":
            raise ValueError(f"{path}:{number}: {event!r} is no event that is known")
    return history


def _command(function: str, key: str, value: str) -> ModelCommand:
    if function in ("read", "get"):
        return LoggedCall(function, key)
    return LoggedCall(function, key, tuple(value.strip("[]").split()) if function == "cas" else (_text(value),))


def _text(value: str) -> str:
    """Returns the text of a value. A missing value is the empty string."""
    return "" if value == "nil" else value.strip('"')
