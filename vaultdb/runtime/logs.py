"""Structured logging to standard error, with one line for each event, as JSON or for a console.

Do not log on hot paths. Logging never ends a process: a line that cannot be written is counted and dropped.

structlog is imported on first use, because the script process does without it.
"""

from __future__ import annotations

import json
import os
import sys
import traceback
from collections.abc import Callable
from datetime import UTC, datetime
from functools import partial, partialmethod
from typing import TYPE_CHECKING, cast

if TYPE_CHECKING:
    import structlog

    from vaultdb.config import LoggingSettings

_STDERR = 2
_LOST_LINES = "log lines could not be written"
_plain_logger: _PlainLogger | None = None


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


class _PlainLogger:
    """Writes the same lines as structlog does with the default settings."""

    def __init__(self, fields: dict[str, object], sink: LineSink | None = None) -> None:
        self._fields = fields
        self._sink = sink or LineSink(_STDERR, lambda lost: self._render("warning", _LOST_LINES, {"lost": lost}))

    def bind(self, **fields: object) -> _PlainLogger:
        return _PlainLogger(self._fields | fields, self._sink)

    def _log(self, level: str, event: str, exc_info: BaseException | None = None, **fields: object) -> None:
        if exc_info is not None:
            fields["exception"] = "".join(traceback.format_exception(exc_info)).rstrip()
        if level != "debug":
            self._sink.msg(self._render(level, event, fields))

    def _render(self, level: str, event: str, fields: dict[str, object]) -> str:
        timestamp = datetime.now(UTC).isoformat().replace("+00:00", "Z")
        return json.dumps(
            self._fields | fields | {"event": event, "level": level, "timestamp": timestamp}, default=repr
        )

    debug, info = partialmethod(_log, "debug"), partialmethod(_log, "info")
    warning, error = partialmethod(_log, "warning"), partialmethod(_log, "error")


def configure_plain(**bound: object) -> None:
    """Set up logging like `configure` with the default settings, but without structlog, which takes several MB."""
    global _plain_logger
    _plain_logger = _PlainLogger(bound)


def set_level(level: str) -> None:
    """Change the level of all loggers of this process."""
    import structlog

    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(_number_of(level)))


def configure(settings: LoggingSettings, **bound: str | int) -> None:
    """Set up logging for this process. The fields in `bound`, such as node and process, are added to every line."""
    import structlog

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
    import logging

    return logging.getLevelNamesMapping()[level.upper()]


def _render_lost_lines(processors: list[structlog.typing.Processor], lost: int) -> str:
    event: structlog.typing.ProcessorReturnValue = {"event": _LOST_LINES, "lost": lost}
    for processor in processors:
        assert isinstance(event, dict)
        event = processor(None, "warning", event)
    return str(event)


def logger(name: str) -> structlog.typing.FilteringBoundLogger:
    """A logger whose lines carry `component=name`."""
    if _plain_logger is not None:
        return cast("structlog.typing.FilteringBoundLogger", _plain_logger.bind(component=name))
    import structlog

    log: structlog.typing.FilteringBoundLogger = structlog.get_logger(component=name)
    return log


def audit_logger() -> structlog.typing.FilteringBoundLogger:
    """Return the logger for the audit log, whose lines are written at every `logging.level`."""
    import structlog

    wrapper = structlog.make_filtering_bound_logger(_number_of("info"))
    log: structlog.typing.FilteringBoundLogger = structlog.wrap_logger(None, wrapper_class=wrapper, component="audit")
    return log
