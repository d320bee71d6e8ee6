"""The last step of stopping a cluster that has an archive: archiving the writes that its archiver has missed.

The step runs in a child process, so that it can be killed. If it fails, a file tells `vaultdb stop` why.
"""

from __future__ import annotations

import contextlib
import signal
from collections.abc import Callable
from pathlib import Path

from vaultdb.config import Config
from vaultdb.errors import ExitCode, IoFailed, VaultError
from vaultdb.runtime import clock
from vaultdb.supervisor.policy import describe
from vaultdb.supervisor.processes import fork_child
from vaultdb.supervisor.signals import SignalInbox

DEADLINE_MS = 60_000
STORE_PATIENCE_MS = 10_000
_POLL_MS = 50


def archive(config: Config, main: Callable[[Config], None], signals: SignalInbox, release: Callable[[], None]) -> None:
    """Run `main` until it ends, the deadline passes, or another stop is requested. `warning` has the outcome."""

    def in_child(_: object) -> int:
        try:
            main(config)
        except VaultError as error:
            raise IoFailed(str(error)) from error
        return ExitCode.CLEAN

    requests, deadline_ns = signals.stop_requests, clock.deadline_after_ms(DEADLINE_MS)
    child = fork_child("archiver", "vaultdb archiver", in_child, release=release, logging=config.logging)
    while (exit_code := child.reap()) is None:
        signals.wait(_POLL_MS)
        is_late = clock.ms_until(deadline_ns) <= 0
        if is_late or signals.stop_requests > requests:
            child.kill_reason = f"the upload took over {DEADLINE_MS // 1000} s" if is_late else "it was interrupted"
            child.signal(signal.SIGKILL)
    if exit_code:
        with contextlib.suppress(OSError):  # The disk may be full. The child has logged its error.
            _path(config).write_text(child.exit_message or f"the archiver {describe(exit_code)}")


def warning(config: Config) -> str | None:
    """Return a message if the launcher could not archive the last writes when it stopped."""
    try:
        reason = _path(config).read_text()
    except OSError:
        return None
    return f"The archive may be missing the last writes: {reason}. To add them, run `vaultdb archive --stopped`."


def clear_warning(config: Config) -> None:
    _path(config).unlink(missing_ok=True)


def _path(config: Config) -> Path:
    return config.data_path / "archiver.failure"
