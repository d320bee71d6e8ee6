"""The children of the launcher: one supervisor per node, the monitor and the archiver."""

from __future__ import annotations

import contextlib
import os
import signal
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial

from vaultdb.cluster import logfiles, view
from vaultdb.cluster.launcher.control import ControlRequest
from vaultdb.config import Config, NodeConfig
from vaultdb.errors import ExitCode, IoFailed
from vaultdb.runtime import logs
from vaultdb.runtime.clock import NS_PER_MS, monotonic_ns
from vaultdb.runtime.supervisor_link import SupervisorLink, die_with_parent
from vaultdb.supervisor import supervisor
from vaultdb.supervisor.policy import GiveUp, RestartPolicy, describe
from vaultdb.supervisor.processes import Child, ExitMessage, fork, fork_child
from vaultdb.supervisor.signals import STOP_SIGNALS
from vaultdb.supervisor.slot import ProcessMain

ServiceMain = Callable[[Config, SupervisorLink], int]
Notify = Callable[[str], None]
KILL_GRACE_MS = 2_000
"""How long a supervisor may keep running after its stop deadline before it is killed, together with its children."""


@dataclass(frozen=True)
class EntryPoints:
    """The main functions of the processes that the launcher forks: a node's processes, by name, the monitor and the
    archiver.
    """

    mains: Mapping[str, ProcessMain]
    monitor: ServiceMain
    archiver: ServiceMain | None = None
    archive_tail: Callable[[Config], None] | None = None
    """Archives the last writes after the nodes have stopped. Raises VaultError."""


class LaunchedNode:
    """One node under this launcher. The object persists across restarts of the node's supervisor."""

    def __init__(self, node: NodeConfig, mains: Mapping[str, ProcessMain]) -> None:
        self.node = node
        self.next_node = node
        """The configuration for the next start."""
        self._mains = mains
        self.pid: int | None = None
        self.exit_code: int | None = None
        """The exit code of the last supervisor that exited, or the negated number of the signal that killed it."""
        self.stopping = False
        self.restart_request: ControlRequest | None = None
        self.is_left_down = False
        """True if a command is about to kill the node on purpose, so that it must not be restarted."""
        self.restart_at_ns: int | None = None
        """When to restart the node after it was killed unexpectedly, or None if no restart is scheduled."""
        self.was_killed = False
        """True if the launcher last started the node automatically, because it had been killed unexpectedly."""
        self._policy = RestartPolicy(node.name, node.config.supervisor)
        self._started_ns = 0
        self._kill_at_ns: int | None = None
        self._log_offset = 0
        self._exit_message: ExitMessage | None = None
        self._reason: str | None = None

    def start(self, release: Callable[[], None]) -> None:
        """Fork the node's supervisor. The child calls `release` to close the launcher's descriptors. Raises
        IoFailed.
        """
        if self.next_node is not self.node:
            self.next_node.may_found = self.node.may_found
            self.node = self.next_node
            self._policy = RestartPolicy(self.node.name, self.node.config.supervisor)
        self._log_offset = logfiles.prepare(self.node.log_file)
        self.node.supervisor_status_path.unlink(missing_ok=True)  # it may hold the failure of the previous run
        launcher_pid = os.getpid()

        def in_child() -> int:
            release()
            os.setsid()  # Ctrl-C must only reach the launcher, which then stops the nodes cleanly
            logfiles.redirect_to(self.node.log_file)
            logs.configure(self.node.config.logging, node=self.node.name, process="supervisor")
            die_with_parent(signal.SIGTERM)
            if os.getppid() != launcher_pid:
                return ExitCode.ORPHANED
            return supervisor.run(self.node, self._mains, exit_message.write)

        exit_message = ExitMessage()
        # Block stop signals until the supervisor has installed its handlers.
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, STOP_SIGNALS)
        try:
            bound: dict[str, str | int] = {"node": self.node.name, "process": "supervisor"}
            self.pid = fork(in_child, exit_message, self.node.config.logging, bound)
        except OSError as error:
            exit_message.close()
            raise IoFailed(f"cannot start a process for {self.node.name}: {error.strerror}") from error
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)
        self.stopping, self.exit_code, self._kill_at_ns = False, None, None
        self.is_left_down, self.restart_at_ns, self._started_ns = False, None, monotonic_ns()
        self._exit_message, self._reason = exit_message, None

    def stop(self) -> None:
        """Request a clean stop. `poll` kills the node if it misses the deadline."""
        if self.pid is not None and not self.stopping:
            self.stopping = True
            deadline_ms = self.node.config.supervisor.stop_deadline_ms + KILL_GRACE_MS
            self._kill_at_ns = monotonic_ns() + deadline_ms * NS_PER_MS
            os.kill(self.pid, signal.SIGTERM)

    def kill(self) -> None:
        """Send SIGKILL to the supervisor's process group. The group id cannot have been reused, because the pid is not
        reaped yet.
        """
        if self.pid is not None:
            os.kill(self.pid, signal.SIGKILL)
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self.pid, signal.SIGKILL)

    def poll(self, now_ns: int) -> bool:
        """Kill the supervisor if its stop is overdue, and reap it if it has exited. Return True if it was reaped by
        this call.
        """
        if self.pid is None:
            return False
        if self._kill_at_ns is not None and now_ns >= self._kill_at_ns:
            self._kill_at_ns = None
            self.kill()
        pid, wait_status = os.waitpid(self.pid, os.WNOHANG)
        if pid == 0:
            return False
        self.pid = None
        self.exit_code = os.waitstatus_to_exitcode(wait_status)
        self._record_failure_reason()
        return True

    def schedule_restart(self, now_ns: int) -> bool:
        """Decide whether to restart a node that has just exited. If so, set `restart_at_ns` and return True.

        A node that was killed is restarted, unless a command killed it or it keeps being killed. A node that exited by
        itself is not restarted, because a restart would not fix the cause. The exception is a node that exited because
        processes of its previous run still held the lock on its data.
        """
        if self.is_left_down or self.exit_code is None:
            return False
        if self.exit_code >= 0 and not (self.was_killed and self.exit_code == ExitCode.ALREADY_OWNED):
            return False
        decision = self._policy.ended(self.exit_code, self._started_ns, now_ns)
        if isinstance(decision, GiveUp):
            return False
        self.restart_at_ns, self.was_killed = now_ns + decision.delay_ms * NS_PER_MS, True
        return True

    def _record_failure_reason(self) -> None:
        """Find out why the supervisor failed, from its exit message or else its log, and record that for `vaultdb
        status`.
        """
        exit_message, self._exit_message = self._exit_message, None
        if self.exit_code is not None and self.exit_code > 0:
            reported = exit_message.read() if exit_message is not None else None
            self._reason = reported or logfiles.last_error(self.node.log_file, self._log_offset)
            if view.read_node_files(self.node).failure is None:
                view.record_failure(self.node, self._reason or describe(self.exit_code))
        if exit_message is not None:
            exit_message.close()

    @property
    def has_ended(self) -> bool:
        """Whether the node has exited by itself and for good. A killed node does not count, because a command may
        restart it.
        """
        return self.pid is None and self.restart_at_ns is None and (self.exit_code or 0) >= 0

    @property
    def failed(self) -> bool:
        """Whether the node has exited with an error code."""
        return self.pid is None and self.exit_code is not None and self.exit_code > 0

    def describe_exit(self) -> str:
        assert self.exit_code is not None
        description = f"{self.node.name} {describe(self.exit_code)}"
        return f"{description}: {self._reason}" if self._reason else description


class LaunchedService:
    """Runs the monitor or the archiver, and restarts it. If the restart policy gives up, it stays down and the nodes
    keep running.
    """

    def __init__(self, name: str, config: Config, main: ServiceMain, notify: Notify) -> None:
        self._name = name
        self._config = config
        self._main = main
        self._notify = notify
        self._policy = RestartPolicy(name, config.supervisor)
        self._log_path = config.data_path / f"{name}.log"
        self._child: Child | None = None
        self.restart_at_ns: int | None = 0
        self._kill_at_ns = 0

    @property
    def running(self) -> bool:
        return self._child is not None

    def poll(self, now_ns: int, release: Callable[[], None]) -> None:
        """Reap the process if it has exited, kill it if its heartbeats have stopped, and start it when a start is
        due.
        """
        child = self._child
        if child is not None:
            child.read_heartbeats(now_ns)
            if now_ns - child.last_heartbeat_ns > self._config.supervisor.silence_timeout_ms * NS_PER_MS:
                child.last_heartbeat_ns = now_ns
                child.signal(signal.SIGKILL)
            exit_code = child.reap()
            if exit_code is not None:
                self._child = None
                self._on_exit(exit_code, child.started_ns, now_ns, child.exit_message)
        if self.restart_at_ns is not None and now_ns >= self.restart_at_ns:
            self.restart_at_ns = None
            self._start(now_ns, release)

    def _on_exit(self, exit_code: int, started_ns: int, now_ns: int, message: str | None = None) -> None:
        decision = self._policy.ended(exit_code, started_ns, now_ns)
        if isinstance(decision, GiveUp):
            reason = f"{decision.reason}: {message}" if message else decision.reason
            self._notify(f"{reason}; it will not be restarted. See {self._log_path}")
            return
        self.restart_at_ns = now_ns + decision.delay_ms * NS_PER_MS
        self._notify(f"{self._name} {describe(exit_code)}; restarting it")

    def _start(self, now_ns: int, release: Callable[[], None]) -> None:
        try:
            logfiles.prepare(self._log_path)
            self._child = fork_child(
                self._name,
                f"vaultdb {self._name}",
                self._run,
                release=partial(self._release, release),
                logging=self._config.logging,
                process=self._name,
            )
        except (OSError, IoFailed):
            self._on_exit(ExitCode.IO_FAILED, now_ns, now_ns)

    def _release(self, release: Callable[[], None]) -> None:
        release()
        os.setsid()

    def _run(self, supervision: SupervisorLink) -> int:
        logfiles.redirect_to(self._log_path)
        logs.configure(self._config.logging, process=self._name)
        return self._main(self._config, supervision)

    def close_in_child(self) -> None:
        if self._child is not None:
            os.close(self._child.heartbeat_fd)

    def stop(self) -> None:
        """Request a clean stop, and cancel any restart."""
        self.restart_at_ns = None
        self._kill_at_ns = monotonic_ns() + self._config.supervisor.stop_deadline_ms * NS_PER_MS
        if self._child is not None:
            self._child.signal(signal.SIGTERM)

    def kill(self) -> None:
        self._kill_at_ns = 0

    def poll_stopping(self, now_ns: int) -> None:
        """Reap the process after `stop`, or kill it if it has missed the deadline."""
        if self._child is None:
            return
        if now_ns >= self._kill_at_ns:
            self._child.signal(signal.SIGKILL)
        if self._child.reap() is not None:
            self._child = None
