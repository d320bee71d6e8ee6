"""Structured logging to standard error, with one line for each event, as JSON or for a console.

Do not log on hot paths. Logging never ends a process: a line that cannot be written is counted and dropped.
"""

from __future__ import annotations

import logging
import os
import sys
from collections.abc import Callable
from functools import partial

import structlog

from vaultdb.config import LoggingSettings

_STDERR = 2


class LineSink:
    """Writes whole lines to a file descriptor, and drops them if that fails.

    It does not buffer, so that a forked child inherits no pending lines. When writing works again, it first writes
    `notice(lost)`, which reports how many lines were dropped.
    """

    def __init__(self, fd: int, notice: Callable[[int], str]) -> None:
        self._fd = fd
        self._notice = notice
        self.lost = 0

    def msg(self, line: str) -> None:
        if self.lost and self._write("\n" + self._notice(self.lost)):  # a full disk may have taken a part of a line
            self.lost = 0
        if self.lost or not self._write(line):
            self.lost += 1

    log = debug = info = warn = warning = fatal = failure = err = error = critical = exception = msg

    def _write(self, line: str) -> bool:
        data = (line + "\n").encode(errors="backslashreplace")
        try:
            while data:
                data = data[os.write(self._fd, data) :]
        except OSError:  # a full disk, a reader that is gone, a descriptor that is closed
            return False
        return True


def set_level(level: str) -> None:
    """Change the level of all loggers of this process."""
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(_number_of(level)))


def configure(settings: LoggingSettings, **bound: str | int) -> None:
    """Set up logging for this process. The fields in `bound`, such as node and process, are added to every line."""
    renderer: structlog.typing.Processor = (
        structlog.processors.JSONRenderer()
        if settings.format == "json"
        else structlog.dev.ConsoleRenderer(colors=sys.stderr.isatty())
    )
    processors: list[structlog.typing.Processor] = [
        structlog.contextvars.merge_contextvars,
        structlog.processors.add_log_level,
        structlog.processors.TimeStamper(fmt="iso", utc=True),
        structlog.processors.format_exc_info,
        renderer,
    ]
    sink = LineSink(_STDERR, partial(_render_lost_lines, processors))
    structlog.configure(
        processors=processors,
        logger_factory=lambda *_: sink,
        cache_logger_on_first_use=False,
    )
    set_level(settings.level)
    structlog.contextvars.clear_contextvars()
    structlog.contextvars.bind_contextvars(**bound)


def _number_of(level: str) -> int:
    return logging.getLevelNamesMapping()[level.upper()]


def _render_lost_lines(processors: list[structlog.typing.Processor], lost: int) -> str:
    event: structlog.typing.ProcessorReturnValue = {"event": "log lines could not be written", "lost": lost}
    for processor in processors:
        assert isinstance(event, dict)
        event = processor(None, "warning", event)
    return str(event)


def logger(name: str) -> structlog.typing.FilteringBoundLogger:
    """A logger whose lines carry `component=name`."""
    log: structlog.typing.FilteringBoundLogger = structlog.get_logger(component=name)
    return log


def audit_logger() -> structlog.typing.FilteringBoundLogger:
    """Return the logger for the audit log, whose lines are written at every `logging.level`."""
    wrapper = structlog.make_filtering_bound_logger(logging.INFO)
    log: structlog.typing.FilteringBoundLogger = structlog.wrap_logger(None, wrapper_class=wrapper, component="audit")
    return log
