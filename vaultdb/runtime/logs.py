"""Structured logging to standard error, with one line for each event, as JSON or for a console.

Do not log on hot paths. Logging neither ends a process nor waits for a reader that has stopped (line_sink.py).

structlog is imported on first use, because the script process does without it.
"""

from __future__ import annotations

import json
import sys
import traceback
from datetime import UTC, datetime
from functools import partial, partialmethod
from typing import TYPE_CHECKING, cast

from vaultdb.runtime.line_sink import LineSink

if TYPE_CHECKING:
    import structlog

    from vaultdb.config import LoggingSettings

_STDERR = 2
_LOST_LINES = "log lines could not be written"
_plain_logger: _PlainLogger | None = None


class _SinkLogger:
    """Passes the lines that structlog or `logging` has rendered to a sink."""

    def __init__(self, sink: LineSink, name: str = "", *_: object) -> None:
        self._sink, self._is_audit = sink, name == "audit"

    def write(self, line: str) -> None:
        self._sink.write(line.removesuffix("\n"), is_audit=self._is_audit)

    msg = log = debug = info = warn = warning = fatal = failure = err = error = critical = exception = write


class _PlainLogger:
    """Writes the same lines as structlog does with the default settings."""

    def __init__(self, fields: dict[str, object], sink: LineSink | None = None) -> None:
        self._fields = fields
        self._sink = sink or LineSink(_STDERR, lambda lost, _: self._render("warning", _LOST_LINES, {"lost": lost}))

    def bind(self, **fields: object) -> _PlainLogger:
        return _PlainLogger(self._fields | fields, self._sink)

    def _log(self, level: str, event: str, exc_info: BaseException | None = None, **fields: object) -> None:
        if exc_info is not None:
            fields["exception"] = "".join(traceback.format_exception(exc_info)).rstrip()
        if level != "debug":
            self._sink.write(self._render(level, event, fields))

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
    import logging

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
    sink = LineSink(_STDERR, partial(_render_lost_lines, processors, bound))
    logging.lastResort = logging.StreamHandler(_SinkLogger(sink))  # It receives the warnings of libraries.
    logging.lastResort.setLevel(logging.WARNING)
    structlog.configure(
        processors=processors,
        logger_factory=partial(_SinkLogger, sink),
        cache_logger_on_first_use=False,
    )
    set_level(settings.level)
    structlog.contextvars.clear_contextvars()
    structlog.contextvars.bind_contextvars(**bound)


def _number_of(level: str) -> int:
    import logging

    return logging.getLevelNamesMapping()[level.upper()]


def _render_lost_lines(
    processors: list[structlog.typing.Processor], bound: dict[str, str | int], lost: int, audit: int
) -> str:
    event: structlog.typing.ProcessorReturnValue = {"event": _LOST_LINES, "lost": lost, "lost_audit": audit, **bound}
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
    log: structlog.typing.FilteringBoundLogger = structlog.wrap_logger(
        None, wrapper_class=wrapper, logger_factory_args=["audit"], component="audit"
    )
    return log
