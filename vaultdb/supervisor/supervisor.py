"""The supervisor of one node: a single loop that forks the three processes, monitors them and restarts them.

`run` takes the lock and the runtime directory, starts all processes, and loops until it is asked to stop or the restart
policy gives up. SIGCHLD reports the death of a child within a millisecond. Heartbeats and resource usage are checked
once per tick.
"""

from __future__ import annotations

import contextlib
import mmap
import os
import signal
from collections.abc import Callable, Mapping
from dataclasses import replace

import psutil
import setproctitle

from vaultdb.config import NodeConfig
from vaultdb.errors import ExitCode
from vaultdb.runtime import logs
from vaultdb.runtime.clock import NS_PER_MS, NS_PER_S, monotonic_ns, wall_ms
from vaultdb.runtime.service import Service
from vaultdb.runtime.supervisor_link import (
    LEASE_BYTES,
    SHARED_BYTES,
    SupervisorLink,
    apply_log_level,
    publish_start_count,
)
from vaultdb.supervisor import memory, process_state, restore_note, status
from vaultdb.supervisor.identity import ProcessIdentity
from vaultdb.supervisor.ownership import (
    DataLock,
    check_restored,
    check_space,
    empty_dir,
    make_private_dir,
    remove_private_dir,
    renew_private_dir,
)
from vaultdb.supervisor.policy import GiveUp, RestartPolicy, describe
from vaultdb.supervisor.processes import Child, fork_child
from vaultdb.supervisor.rebuild import RebuildScheduler
from vaultdb.supervisor.signals import SignalInbox
from vaultdb.supervisor.slot import REBUILD, ProcessMain, ProcessSlot
from vaultdb.supervisor.starts import StartHistory
from vaultdb.supervisor.usage import ResourceUsage

START_ORDER = ("consensus", "storage", "api")
STOP_ORDER = ("api", "consensus", "storage")
"""The processes stop in this order, so that requests end first, then new entries, and storage flushes last."""
_WITH_DATA = ("consensus", "storage")

TICK_MS_MAX = 1_000
START_SILENCE_FACTOR = 6
"""Before its first heartbeat, a process may be silent this many times longer than usual before it is killed.

It may be opening a database.
"""
LOCK_GRACE_MS = 1_000
"""How long to wait for the data lock, since the children of a killed supervisor need a moment to exit."""


class Supervisor:
    """Runs and restarts the processes of one node, and owns the node's lock and runtime directory.

    `mains` maps each name in START_ORDER to the main function of that process. It may also have "replace" and "rejoin",
    which rebuild a damaged node (rebuild.py).
    """

    def __init__(
        self, node: NodeConfig, mains: Mapping[str, ProcessMain], report_failure: Callable[[str], None] | None
    ) -> None:
        """Prepare to supervise `node`. Nothing is started before `run`.

        If the node gives up, `report_failure` is called with the reason, to inform the process that launched the node.
        Pass None if there is no such launcher.
        """
        self._node = node
        self._report_failure = report_failure or (lambda _reason: None)
        listed = tuple(address.id for address in node.config.nodes) if node.has_file else ()
        self._service = Service.detect(listed, is_launched=report_failure is not None).record()
        self._settings = node.config.supervisor
        self._slots = {
            name: ProcessSlot(name, mains[name], RestartPolicy(name, self._settings)) for name in START_ORDER
        }
        self._rebuild: RebuildScheduler | None = None
        if node.config.cluster.auto_rebuild and "replace" in mains:
            slot = self._slots[REBUILD] = ProcessSlot(REBUILD, mains["rejoin"], RestartPolicy(REBUILD, self._settings))
            self._rebuild = RebuildScheduler(node, slot, mains["replace"], mains["rejoin"])
        self._lease_memory = mmap.mmap(-1, LEASE_BYTES)
        self._shared = mmap.mmap(-1, SHARED_BYTES)
        self._cache_memory = memory.map_cache(node.config)
        self._log = logs.logger("supervisor")
        self._state = "running"
        self._failure: GiveUp | None = None
        self._identity = ProcessIdentity.of(os.getpid())
        self._usage = ResourceUsage.of(self._identity)
        self._started_ns = monotonic_ns()
        self._started_at = wall_ms() / 1000
        self._tick_ns = min(TICK_MS_MAX, max(10, self._settings.silence_timeout_ms // 4)) * NS_PER_MS
        self._last_check_ns = self._started_ns
        self._sample_due_ns = 0
        self._log_dir_fd: int | None = None
        """Keeps the log's directory open, so that its `file_id` stays valid while the consensus process restarts."""
        self._listening: set[str] = set()
        """The processes whose sockets have been seen in the runtime directory since they started."""

    def run(self) -> int:
        """Run the node until SIGTERM, SIGINT or SIGHUP, or until it fails. Return 0, or the exit code of the failure.

        Afterwards no child is alive and the lock is free. A clean stop removes the runtime directory; a failure leaves
        the status file in it. Raises AlreadyOwned, IoFailed, ConfigInvalid or WrongIdentity before anything is started,
        if the node's directories cannot be used.
        """
        node = self._node
        with contextlib.ExitStack() as cleanup:
            self._signals = SignalInbox()
            cleanup.callback(self._signals.close)
            check_restored(node.config.data_path)
            check_space(node.data_dir)
            self._lock = DataLock.acquire(node.lock_path, grace_ms=LOCK_GRACE_MS)
            cleanup.callback(self._lock.release)
            self._runtime_fd = make_private_dir(node.runtime_dir, levels=2)
            cleanup.callback(os.close, self._runtime_fd)
            empty_dir(node.runtime_dir)
            self._starts = StartHistory(node.data_dir, self._identity.boot)
            self._starts.started()
            outcome = self._supervise()
            self._stop_all()
            self._starts.node_ended(ExitCode.CLEAN if outcome is None else outcome.exit_code)
            self._clear_runtime_dir()
        if outcome is None:
            self._log.info("node stopped")
            return ExitCode.CLEAN
        self._log.error("node failed", error=outcome.reason, exit_code=int(outcome.exit_code))
        return outcome.exit_code

    # ------------------------------------------------------------------ the main loop

    def _supervise(self) -> GiveUp | None:
        """Start the processes, and restart them when they exit.

        Return None once a stop is requested, or the restart policy's decision if it gives up.
        """
        for name in START_ORDER:
            self._slots[name].restart_at_ns = self._started_ns
        if self._rebuild is not None:
            self._rebuild.resume(self._started_ns)
        self._log.info("node starting", pid=self._identity.pid)
        restore_note.log_and_remove(self._node.data_dir)
        while not self._signals.stop_requests:
            now_ns = monotonic_ns()
            self._renew_files()
            failure = self._reap(now_ns) or self._start_due(now_ns)
            if failure is not None:
                self._state, self._failure = "failed", failure
                return failure
            self._check_heartbeats(now_ns)
            if now_ns >= self._sample_due_ns:
                self._sample(now_ns)
                self._write_status(now_ns)
            self._signals.wait((self._next_wake_ns(now_ns) - monotonic_ns()) / NS_PER_MS)
        self._state = "stopping"
        return None

    def _renew_files(self) -> None:
        """Create the lock file and the runtime directory again if they were deleted, as by a cleaner of /tmp."""
        self._lock.renew()
        if self._log_dir_fd is None:
            with contextlib.suppress(OSError):  # A new node has no log yet.
                self._log_dir_fd = os.open(self._node.log_dir, os.O_PATH)
        is_new = renew_private_dir(self._node.runtime_dir, self._runtime_fd, levels=2)
        self._listening.update(name for name in _WITH_DATA if is_new or self._has_socket(name))

    def _has_socket(self, name: str) -> bool:
        return os.path.exists(self._node.runtime_dir / name)

    def _restart_unreachable(self, now_ns: int) -> None:
        """Restart the processes whose socket files are gone. Their connections work, but no new process can connect."""
        for name in _WITH_DATA:
            if name in self._listening and self._slots[name].child and not self._has_socket(name):
                self._log.warning(f"the socket of {name} was deleted; restarting the process")
                self._stop(name, monotonic_ns() + self._stop_share_ns)
                self._slots[name].restart_at_ns = now_ns

    def _reap(self, now_ns: int) -> GiveUp | None:
        for slot in self._slots.values():
            exit_code = slot.child.reap() if slot.child else None
            if slot.child is None or exit_code is None:
                continue
            started_ns, slot.exit_message, slot.child = slot.child.started_ns, slot.child.exit_message, None
            failure = self._ended(slot, exit_code, started_ns, now_ns)
            if failure is not None:
                return failure
        return None

    def _ended(self, slot: ProcessSlot, exit_code: int, started_ns: int, now_ns: int) -> GiveUp | None:
        slot.last_exit = exit_code
        self._sample_due_ns = now_ns
        if slot.name == REBUILD and self._rebuild is not None:
            if self._rebuild.ended(exit_code, now_ns):
                self._restart_all(now_ns)
            return None
        self._starts.process_ended(exit_code)
        decision = slot.policy.ended(exit_code, started_ns, now_ns)
        if exit_code == ExitCode.CORRUPT_DATA and self._rebuild is not None:
            self._kill(REBUILD)
            for name in _WITH_DATA:
                self._stop(name, monotonic_ns() + self._stop_share_ns)
            self._rebuild.begin(slot.exit_message, now_ns)
            return None
        if isinstance(decision, GiveUp):
            if slot.exit_message:
                self._report_failure(f"{slot.name}: {slot.exit_message}")
                return replace(decision, reason=f"{decision.reason}: {slot.exit_message}")
            self._report_failure(decision.reason)
            return decision
        slot.restart_at_ns = now_ns + decision.delay_ms * NS_PER_MS
        self._log.warning(f"{slot.name} {describe(exit_code)}", exit_code=exit_code, restart_in_ms=decision.delay_ms)
        return None

    def _restart_all(self, now_ns: int) -> None:
        """Restart all processes after the data was replaced, discarding the state of the api and the shared memory."""
        self._stop("api", monotonic_ns() + self._stop_share_ns)
        self._lock.renew(is_rebuilt=True)
        if self._log_dir_fd is not None:
            os.close(self._log_dir_fd)
            self._log_dir_fd = None
        self._shared[:] = bytes(len(self._shared))
        self._cache_memory.close()  # filling it with zeros would allocate all its pages
        self._cache_memory = memory.map_cache(self._node.config)
        for name in START_ORDER:
            self._slots[name].last_exit, self._slots[name].restart_at_ns = None, now_ns

    def _start_due(self, now_ns: int) -> GiveUp | None:
        for slot in self._slots.values():
            if slot.restart_at_ns is None or now_ns < slot.restart_at_ns:
                continue
            slot.restart_at_ns = None
            self._listening.discard(slot.name)
            self._restart_unreachable(now_ns)
            try:
                slot.child = self._fork(slot)
            except OSError as error:
                slot.exit_message = f"fork failed: {error.strerror}"
                self._log.error(f"cannot start {slot.name}", error=str(error))
                failure = self._ended(slot, ExitCode.IO_FAILED, now_ns, now_ns)
                if failure is not None:
                    return failure
                continue
            with contextlib.suppress(psutil.Error):
                slot.usage = ResourceUsage.of(slot.child.identity)
            self._sample_due_ns = now_ns
            if slot.name == REBUILD:
                continue
            if slot.last_exit is not None:
                slot.restarts += 1
                self._starts.started()
            self._log.info(f"{slot.name} started", child=slot.child.identity.pid, restarts=slot.restarts)
        return None

    def _fork(self, slot: ProcessSlot) -> Child:
        def main(link: SupervisorLink) -> int:
            if slot.name in _WITH_DATA:
                self._lock.check_directory()
            return slot.main(self._node, link)

        return fork_child(
            slot.name,
            f"vaultdb {self._node.name} {slot.name}",
            main,
            release=self._release_in_child,
            logging=self._node.config.logging,
            shared=self._shared,
            lease_memory=self._lease_memory,
            cache_memory=self._cache_memory,
            node=self._node.name,
            process=slot.name,
        )

    def _release_in_child(self) -> None:
        """Close the supervisor's descriptors in a newly forked child.

        The lock on the data directory stays open, so that it protects the data for as long as the child lives.
        """
        self._signals.reset_in_child()
        for slot in self._slots.values():
            if slot.child is not None:
                os.close(slot.child.heartbeat_fd)

    # ------------------------------------------------------------------ watching

    def _check_heartbeats(self, now_ns: int) -> None:
        """Read the heartbeats, and kill silent children. If the supervisor itself was paused, all timeouts start
        over.
        """
        timeout_ns = self._settings.silence_timeout_ms * NS_PER_MS
        paused = now_ns - self._last_check_ns > self._tick_ns + timeout_ns // 2
        self._last_check_ns = now_ns
        for slot in self._slots.values():
            child = slot.child
            if child is None:
                continue
            had_sent_heartbeat = child.has_sent_heartbeat
            child.read_heartbeats(now_ns)
            if child.has_sent_heartbeat and not had_sent_heartbeat:
                self._sample_due_ns = now_ns
            if paused:
                child.last_heartbeat_ns = now_ns
            if slot.name == REBUILD:
                continue  # it waits for other nodes, and has its own timeouts
            silent_ns = now_ns - child.last_heartbeat_ns
            if (
                silent_ns > timeout_ns * (1 if child.has_sent_heartbeat else START_SILENCE_FACTOR)
                and not child.kill_reason
            ):
                self._kill_silent(slot, child, silent_ns)

    def _kill_silent(self, slot: ProcessSlot, child: Child, silent_ns: int) -> None:
        """Kill a silent child, and record what it was blocked on, since it cannot leave an exit message itself."""
        activity = process_state.activity(child.identity.pid)
        silent = f"it did not respond for {silent_ns / NS_PER_S:.1f} s"
        slot.exit_message = child.kill_reason = f"{silent} while it was {activity}" if activity else silent
        child.signal(signal.SIGKILL)
        self._write_status(monotonic_ns())  # before logging, which may block on the same disk
        self._log.error(
            f"{slot.name} is not responding; killing it", silent_ms=silent_ns // NS_PER_MS, activity=activity
        )

    def _next_wake_ns(self, now_ns: int) -> int:
        restarts = [slot.restart_at_ns for slot in self._slots.values() if slot.restart_at_ns is not None]
        return min([now_ns + self._tick_ns, *restarts])

    def _sample(self, now_ns: int) -> None:
        self._sample_due_ns = now_ns + NS_PER_S
        self._usage.sample(now_ns)
        for slot in self._slots.values():
            if slot.usage is not None and slot.child is not None:
                slot.usage.sample(now_ns)

    def _write_status(self, now_ns: int) -> None:
        starts = self._starts.stats()
        publish_start_count(self._shared, starts["last_hour"])
        apply_log_level(self._shared)
        supervisor = {
            "name": "supervisor", **self._identity.record(), "state": self._state, "restarts": 0, "last_exit": None,
            "uptime_s": round((now_ns - self._started_ns) / NS_PER_S, 1), **self._usage.record(),
        }  # fmt: skip
        record = {
            "node": self._node.name, "id": self._node.id, **self._identity.record(), "started_at": self._started_at,
            "state": self._state, "starts": starts, "service": self._service,
            "reason": self._failure and self._failure.reason, "exit_code": self._failure and self._failure.exit_code,
            "processes": [supervisor, *(slot.record(now_ns) for slot in self._slots.values() if slot.is_needed)],
        }  # fmt: skip
        status.write(self._node.supervisor_status_path, record)

    # ------------------------------------------------------------------ stopping

    def _stop_all(self) -> None:
        """Stop the processes in STOP_ORDER. Each gets an equal share of stop_deadline_ms, plus any time left unused so
        far.
        """
        started_ns = monotonic_ns()
        for slot in self._slots.values():
            slot.restart_at_ns = None
        self._write_status(started_ns)
        self._kill(REBUILD)  # it resumes at the next start
        for position, name in enumerate(STOP_ORDER, start=1):
            self._stop(name, started_ns + position * self._stop_share_ns)

    @property
    def _stop_share_ns(self) -> int:
        return self._settings.stop_deadline_ms * NS_PER_MS // len(STOP_ORDER)

    def _stop(self, name: str, deadline_ns: int) -> None:
        slot = self._slots[name]
        slot.restart_at_ns = None
        if slot.child is None:
            return
        slot.child.signal(signal.SIGTERM)
        if not self._wait_for_end(slot, deadline_ns):
            self._log.warning(f"{name} did not stop in time; killing it")
            self._kill(name)
        self._write_status(monotonic_ns())

    def _kill(self, name: str) -> None:
        slot = self._slots.get(name)
        if slot is not None and slot.child is not None:
            slot.child.signal(signal.SIGKILL)
            self._wait_for_end(slot, None)

    def _wait_for_end(self, slot: ProcessSlot, deadline_ns: int | None) -> bool:
        while slot.child is not None:
            now_ns = monotonic_ns()
            exit_code = slot.child.reap()
            if exit_code is not None:
                slot.child, slot.last_exit = None, exit_code
                self._log.info(f"{slot.name} {describe(exit_code)}", exit_code=exit_code)
            elif deadline_ns is not None and now_ns >= deadline_ns:
                return False
            else:
                left_ns = self._tick_ns if deadline_ns is None else min(self._tick_ns, deadline_ns - now_ns)
                self._signals.wait(left_ns / NS_PER_MS)
        return True

    def _clear_runtime_dir(self) -> None:
        """Remove the runtime directory after a clean stop. After a failure, keep the status file, which has the
        reason.
        """
        if self._state == "failed":
            self._write_status(monotonic_ns())
            empty_dir(self._node.runtime_dir, keep=self._node.supervisor_status_path)
        else:
            remove_private_dir(self._node.runtime_dir)


def run(node: NodeConfig, mains: Mapping[str, ProcessMain], report_failure: Callable[[str], None] | None = None) -> int:
    """Run a node in this process until it is asked to stop. Call `logs.configure` first."""
    setproctitle.setproctitle(f"vaultdb {node.name} supervisor")
    return Supervisor(node, mains, report_failure).run()
