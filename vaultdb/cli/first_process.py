"""Lets the program run as PID 1 in a container that has no init.

PID 1 inherits all orphans, and the kernel drops signals for which it has no handler. So the program forks: the parent
acts as init, and the child runs the command.
"""

from __future__ import annotations

import contextlib
import os
import signal

_FORWARDED = {signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT, signal.SIGUSR1, signal.SIGUSR2}


def fork_if_pid_1() -> None:
    """If this process is PID 1, fork and return only in the child. The parent reaps orphans, forwards signals, and
    exits with the child's status.
    """
    if os.getpid() != 1:
        return
    before = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGCHLD, *_FORWARDED})
    child = os.fork()
    if child:
        _run_as_init(child)
    with contextlib.suppress(OSError):  # there is no terminal
        signal.signal(signal.SIGTTOU, signal.SIG_IGN)
        os.setpgid(0, 0)  # otherwise Ctrl-C would arrive twice: from the terminal, and forwarded
        os.tcsetpgrp(0, os.getpid())
    signal.signal(signal.SIGTTOU, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_SETMASK, before)


def _run_as_init(child: int) -> None:
    while True:
        number = signal.sigwait({signal.SIGCHLD, *_FORWARDED})
        if number != signal.SIGCHLD:
            os.kill(child, number)
            continue
        while True:  # one SIGCHLD may stand for several children
            pid, status = os.waitpid(-1, os.WNOHANG)
            if pid == child:
                code = os.waitstatus_to_exitcode(status)
                os._exit(code if code >= 0 else 128 - code)
            if pid == 0:
                break
