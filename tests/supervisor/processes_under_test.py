"""Fakes of a node's three processes, and a script that runs them under a real supervisor.

    python -m tests.supervisor.processes_under_test CONFIG NODE_ID DIRECTORY name=behaviour ...

Each process follows the named behaviour, and appends lines to DIRECTORY/events.
"""

from __future__ import annotations

import errno
import os
import signal
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path

from vaultdb import config
from vaultdb.config import NodeConfig
from vaultdb.errors import CorruptData, ExitCode, IoFailed
from vaultdb.runtime import clock
from vaultdb.runtime.supervisor_link import SupervisorLink
from vaultdb.supervisor.processes import ExitMessage, exit_with_outcome_of
from vaultdb.supervisor.slot import ProcessMain
from vaultdb.supervisor.supervisor import START_ORDER, run

TURN_MS = 20


def note(directory: Path, *words: object) -> None:
    """Append a line to the events file in a single write, so that lines of different processes never interleave."""
    fd = os.open(directory / "events", os.O_WRONLY | os.O_CREAT | os.O_APPEND)
    os.write(fd, (" ".join(map(str, words)) + "\n").encode())
    os.close(fd)


def work(supervision: SupervisorLink) -> None:
    while not supervision.stopping:
        supervision.heartbeat()
        clock.sleep_ms(TURN_MS)


def pipes_of_this_process() -> int:
    links = []
    for fd in os.listdir("/proc/self/fd"):
        try:
            links.append(os.readlink(f"/proc/self/fd/{fd}"))
        except FileNotFoundError:  # the descriptor of the listing itself
            continue
    return sum(link.startswith("pipe:") for link in links)


def steady(directory: Path, name: str, node: NodeConfig, supervision: SupervisorLink) -> int:
    """Send heartbeats until the process is asked to stop."""
    note(directory, name, "pipes", pipes_of_this_process())
    (node.runtime_dir / name).touch()  # simulates a socket file
    work(supervision)
    note(directory, name, "stopping", clock.monotonic_ns())
    return ExitCode.CLEAN


def silent_while_alone(directory: Path, name: str, node: NodeConfig, supervision: SupervisorLink) -> int:
    """Wait without heartbeats. The process then cannot detect that it is orphaned, so the kernel must end it."""
    while not supervision.stopping:
        clock.sleep_ms(TURN_MS)
    note(directory, name, "stopping", node.id)
    return ExitCode.CLEAN


def fails(exit_code: int, directory: Path, name: str, _node: NodeConfig, supervision: SupervisorLink) -> int:
    supervision.heartbeat()
    note(directory, name, "fails")
    return exit_code


def corrupt(directory: Path, name: str, node: NodeConfig, _supervision: SupervisorLink) -> int:
    note(directory, name, "corrupt")
    raise CorruptData(f"record 17 of {node.name} is damaged")


def disk_full(directory: Path, name: str, node: NodeConfig, _supervision: SupervisorLink) -> int:
    note(directory, name, "disk_full")
    raise IoFailed(f"{node.data_dir}: No space left on device")


def disk_fails(directory: Path, name: str, _node: NodeConfig, _supervision: SupervisorLink) -> int:
    """Raise an OSError that no code translates into IoFailed."""
    note(directory, name, "disk_fails")
    raise OSError(errno.EIO, os.strerror(errno.EIO))


def bug(directory: Path, name: str, _node: NodeConfig, _supervision: SupervisorLink) -> int:
    note(directory, name, "bug")
    raise ZeroDivisionError("a planted bug")


def stubborn(directory: Path, name: str, _node: NodeConfig, supervision: SupervisorLink) -> int:
    """Ignore SIGTERM, and send heartbeats forever."""
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    note(directory, name, "stubborn")
    while True:
        supervision.heartbeat()
        clock.sleep_ms(TURN_MS)


def hangs(directory: Path, name: str, _node: NodeConfig, supervision: SupervisorLink) -> int:
    """Block forever in a read on the first start, as on a disk that does not respond."""
    pipe = directory / f"{name}.pipe"
    if pipe.exists():  # this is a restart
        work(supervision)
        return ExitCode.CLEAN
    os.mkfifo(pipe)
    supervision.heartbeat()
    os.read(os.open(pipe, os.O_RDWR), 1)
    return ExitCode.BROKEN_INVARIANT


BEHAVIOURS: dict[str, Callable[[Path, str, NodeConfig, SupervisorLink], int]] = {
    "steady": steady,
    "silent": silent_while_alone,
    "disk_full": disk_full,
    "disk_fails": disk_fails,
    "fails_orphaned": partial(fails, int(ExitCode.ORPHANED)),
    "fails_clean": partial(fails, int(ExitCode.CLEAN)),
    "corrupt": corrupt,
    "bug": bug,
    "stubborn": stubborn,
    "hangs": hangs,
}


def mains(directory: Path, behaviours: dict[str, str]) -> dict[str, ProcessMain]:
    def main_of(name: str) -> ProcessMain:
        behaviour = BEHAVIOURS[behaviours.get(name, "steady")]

        def main(node: NodeConfig, supervision: SupervisorLink) -> int:
            note(directory, name, "started", os.getpid(), clock.monotonic_ns())
            return behaviour(directory, name, node, supervision)

        return main

    return {name: main_of(name) for name in START_ORDER}


def script(arguments: list[str]) -> None:
    path, node_id, directory, *pairs = arguments
    loaded = config.load(path, environment={})
    node = loaded.node(int(node_id))
    behaviours = dict(pair.split("=") for pair in pairs)
    exit_with_outcome_of(
        lambda: run(node, mains(Path(directory), behaviours)),
        ExitMessage(),
        loaded.logging,
        {"node": node.name, "process": "supervisor"},
    )


if __name__ == "__main__":
    script(sys.argv[1:])
