"""The first process of a container: the kernel gives it every orphan, and ignores signals that it does not handle.

Without an init, the program itself is that process. It then leaves this work to the process that the container began
with, and goes on in a child.
"""

from __future__ import annotations

import contextlib
import os
import signal

_FORWARDED = {signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT, signal.SIGUSR1, signal.SIGUSR2}


def fork_if_pid_1() -> None:
    """Return in a process that is not the first one. That one reaps, forwards signals, and ends as its child does."""
    if os.getpid() != 1:
        return
    before = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGCHLD, *_FORWARDED})
    child = os.fork()
    if child:
        _run_as_init(child)
    with contextlib.suppress(OSError):  # there is no terminal
        signal.signal(signal.SIGTTOU, signal.SIG_IGN)
        os.setpgid(0, 0)  # else Ctrl-C would come twice: from the terminal, and forwarded
        os.tcsetpgrp(0, os.getpid())
    signal.signal(signal.SIGTTOU, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_SETMASK, before)


def _run_as_init(child: int) -> None:
    while True:
        number = signal.sigwait({signal.SIGCHLD, *_FORWARDED})
        if number != signal.SIGCHLD:
            os.kill(child, number)
            continue
        while True:  # one signal may stand for several ends
            pid, status = os.waitpid(-1, os.WNOHANG)
            if pid == child:
                code = os.waitstatus_to_exitcode(status)
                os._exit(code if code >= 0 else 128 - code)
            if pid == 0:
                break
