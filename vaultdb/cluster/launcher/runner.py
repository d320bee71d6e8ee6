"""The launcher's main loop, which runs all nodes of one machine, the monitor and the archiver from a single thread.

The launcher imports everything before it forks, so the twenty processes of five nodes share most of their memory.

Start reading at `ClusterRunner.run`: it locks the data, runs the preflight checks, forks the nodes, waits until the
cluster serves, reports that, and then loops until it is asked to stop.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable

import setproctitle

from vaultdb.cluster import expansion, preflight, record, view
from vaultdb.cluster.launcher import config_reload, last_writes
from vaultdb.cluster.launcher.children import EntryPoints, LaunchedNode, LaunchedService, Notify
from vaultdb.cluster.launcher.control import ControlRequest, ControlServer, socket_path
from vaultdb.config import Config
from vaultdb.consensus.log.files import has_been_written
from vaultdb.errors import CorruptData, ExitCode, Unavailable, VaultError
from vaultdb.runtime import clock, locations
from vaultdb.runtime.clock import NS_PER_MS, monotonic_ns
from vaultdb.runtime.disks import file_id
from vaultdb.supervisor.identity import ProcessIdentity
from vaultdb.supervisor.ownership import DataLock, empty_dir, make_private_dir, remove_private_dir, renew_private_dir
from vaultdb.supervisor.signals import SignalInbox

START_DEADLINE_MS = 15_000
"""How long a start waits for the nodes. They usually need under a second, but a long log or a busy machine slows them
down.
"""
QUORUM_DEADLINE_MS = 3_000
"""How long a start waits while less than a quorum of voters is up. The wait is short, because the missing voters have
probably not been started.
"""
_START_POLL_MS = 50
_START_HTTP_TIMEOUT_S = 0.3
_TICK_MS = 1_000


class ClusterRunner:
    """The launcher: runs all nodes of this machine and the monitor as child processes. It owns the lock on the data
    directory, the runtime directory and the control socket.
    """

    def __init__(
        self,
        config: Config,
        source: config_reload.ConfigSource,
        entry_points: EntryPoints,
        notify: Notify,
        cluster: expansion.MembershipChanger,
    ) -> None:
        """`notify` is called with messages for the operator.

        `cluster` is an admin client for the cluster being started. Calls to it must return or fail within
        `expansion.CHANGE_TIMEOUT_S`, because this thread also has to watch the child processes.
        """
        self._config = config
        self._source = source
        self._notify = notify
        self._members = [LaunchedNode(config.node(address.id), entry_points.mains) for address in config.nodes]
        self._services = [LaunchedService("monitor", config, entry_points.monitor, notify)]
        if config.backup.archive and entry_points.archiver is not None:
            self._services.append(LaunchedService("archiver", config, entry_points.archiver, notify))
        self._archive_tail = entry_points.archive_tail if config.backup.archive else None
        self._has_started = False
        self._expansion = expansion.ClusterExpansion([member.node for member in self._members], cluster, notify)
        self._is_settled = False
        """True once all running nodes have been seen as ready members. Starting a node resets it."""
        self._started_at = clock.wall_ms() / 1000
        self._data_loss = ""
        """The reason why the launcher stops, if its data directory is gone."""

    def run(self, report: Callable[[bool], None], release: Callable[[], None] = lambda: None) -> int:
        """Run the cluster until SIGTERM, Ctrl-C or a `stop` command, and return the launcher's exit status.

        `report` is called once after the start, with whether the cluster serves yet. `release` is called in each forked
        process, to close the caller's descriptors. Raises VaultError if the cluster cannot be started; nothing is left
        running then.
        """
        setproctitle.setproctitle("vaultdb launcher")
        self._release_callers = release
        with contextlib.ExitStack() as cleanup:
            self._signals = SignalInbox()
            cleanup.callback(self._signals.close)
            self._acquire_resources(cleanup)
            cleanup.callback(self._stop_all)
            for member in self._members:
                member.start(self._release_in_child)
            serves = self._wait_until_serving()
            self._has_started = True
            if self._signals.stop_requests:
                return 0
            report(serves)
            return self._run_until_stopped()

    def _acquire_resources(self, cleanup: contextlib.ExitStack) -> None:
        """Run the preflight checks, then take the lock and create the runtime directory, control socket and
        cluster.json.
        """
        preflight.check(self._config)
        locations.expand(self._config.backup.archive)
        self._lock = DataLock.acquire(record.lock_path(self._config))
        cleanup.callback(self._lock.release)
        last_writes.clear_warning(self._config)
        self._runtime_fd = make_private_dir(self._config.runtime_dir, levels=1)
        cleanup.callback(os.close, self._runtime_fd)
        cleanup.callback(self._clear_runtime_dir)
        self._control = ControlServer(socket_path(self._config))
        cleanup.callback(lambda: self._control.remove())  # `_renew_files` may replace the socket.
        self._write_record()

    def _write_record(self) -> None:
        record.write(self._config, self._source.path, ProcessIdentity.of(os.getpid()), self._started_at)

    def _renew_files(self) -> None:
        """Create the launcher's files again if they were deleted. Raises CorruptData if the data directory is gone."""
        try:
            self._lock.check_directory()
        except CorruptData as error:
            self._data_loss = f"{error}, so the cluster has stopped; put the directory back before you start it again"
            raise CorruptData(self._data_loss) from error
        self._lock.renew()
        renew_private_dir(self._config.runtime_dir, self._runtime_fd, levels=1)
        with contextlib.suppress(OSError, VaultError):  # The next call tries again.
            if file_id(path := socket_path(self._config)) != self._control.file_id:
                old, self._control = self._control, ControlServer(path)
                old.close()
            if not record.record_path(self._config).exists():
                self._write_record()

    def _release_in_child(self) -> None:
        self._signals.reset_in_child()
        self._control.close()
        for service in self._services:
            service.close_in_child()
        for member in self._members:
            if member.restart_request is not None:
                member.restart_request.close()
        for fd in (self._lock.fileno(), self._runtime_fd):
            os.close(fd)
        self._release_callers()

    # ------------------------------------------------------------------ starting

    def _wait_until_serving(self) -> bool:
        """Wait until every node is ready or START_DEADLINE_MS has passed, and return whether the cluster serves.

        Waiting for a quorum would not be enough, because a node that is about to fail would go unnoticed. Raises
        Unavailable if a node fails. Nodes with damaged data are the exception, as long as the others form a majority.
        """
        deadline_ns = clock.deadline_after_ms(START_DEADLINE_MS)
        quorum_deadline_ns = clock.deadline_after_ms(QUORUM_DEADLINE_MS)
        damaged: list[LaunchedNode] = []
        while not self._signals.stop_requests:
            now_ns = monotonic_ns()
            self._poll_services(now_ns)
            failed = [member for member in self._members if member.poll(now_ns)]
            damaged += [member for member in failed if member.exit_code == ExitCode.CORRUPT_DATA]
            if len(damaged) * 2 >= len(self._members) or any(member not in damaged for member in failed):
                ended = "; ".join(member.describe_exit() for member in self._members if member in [*failed, *damaged])
                raise Unavailable(f"the cluster did not start: {ended}")
            for member in failed:
                self._notify(
                    f"{member.describe_exit()}; it stays down until you run `vaultdb rebuild {member.node.name}`"
                )
            observed = self._probe_nodes()
            if not observed.lacks_quorum:
                quorum_deadline_ns = clock.deadline_after_ms(QUORUM_DEADLINE_MS)
            if self._is_settled or clock.ms_until(min(deadline_ns, quorum_deadline_ns)) <= 0:
                return observed.serves
            self._signals.wait(_START_POLL_MS)
        return False

    def _probe_nodes(self) -> view.ClusterView:
        """Probe all nodes, add or promote at most one node that is waiting to join, and update `_is_settled`."""
        observed = view.probe_cluster(self._config, _START_HTTP_TIMEOUT_S)
        running = {member.node.id for member in self._members if member.pid is not None}
        self._expansion.step(observed)
        for member in self._members:
            with contextlib.suppress(OSError):
                member.node.may_found = member.node.may_found and not has_been_written(member.node.log_dir)
        # A node that has not reported a role yet may turn out to be waiting to join.
        all_reported = all(node.has_role for node in observed.nodes if node.node.id in running)
        missing = {node.node.id for node in observed.nodes} - running
        self._is_settled = (
            all_reported and observed.all_serve_except(missing) and not self._expansion.is_in_progress(observed)
        )
        return observed

    # ------------------------------------------------------------------ running

    def _run_until_stopped(self) -> int:
        while not self._signals.stop_requests:
            self._renew_files()
            self._poll_children(monotonic_ns())
            if all(member.has_ended for member in self._members):
                self._notify("all nodes have stopped")
                return 1 if any(member.failed for member in self._members) else 0
            if self._signals.wait(self._ms_to_next_poll(), [self._control.fileno()]):
                request = self._control.accept()
                if request is not None:
                    self._handle_request(request)
        return 0

    def _ms_to_next_poll(self) -> float:
        due_ns = [*(one.restart_at_ns for one in self._services), *(one.restart_at_ns for one in self._members)]
        return max(0, min([_TICK_MS, *((at_ns - monotonic_ns()) / NS_PER_MS for at_ns in due_ns if at_ns is not None)]))

    def _poll_services(self, now_ns: int) -> None:
        for service in self._services:
            service.poll(now_ns, self._release_in_child)

    def _poll_children(self, now_ns: int) -> None:
        if not self._is_settled:
            self._probe_nodes()
        self._poll_services(now_ns)
        for member in self._members:
            if not member.poll(now_ns):
                if member.restart_at_ns is not None and now_ns >= member.restart_at_ns:
                    self._start_again(member)
            elif member.restart_request is not None:
                self._restart(member)
            elif member.node.config.cluster.self_healing and member.schedule_restart(now_ns):
                self._notify(f"{member.describe_exit()}; restarting it")
            else:
                self._notify(
                    f"{member.describe_exit()}; it stays down until you run `vaultdb restart {member.node.name}`"
                )

    def _handle_request(self, request: ControlRequest) -> None:
        if request.command == "stop":
            self._signals.stop_requests += 1
            request.reply(True, "the cluster is stopping")
            return
        member = next((member for member in self._members if member.node.name == request.node), None)
        if request.command == "leave_down" and member is not None:
            member.is_left_down, member.restart_at_ns = True, None
            request.reply(True, f"{member.node.name} will stay down when it is killed")
        elif request.command != "restart" or member is None:
            request.reply(
                False,
                f"the launcher received an unknown command or node: command {request.command!r}, node {request.node!r}",
            )
        elif member.restart_request is not None:
            request.reply(False, f"{request.node} is already being restarted")
        else:
            self._begin_restart(member, request)

    def _begin_restart(self, member: LaunchedNode, request: ControlRequest) -> None:
        """Begin a requested restart: reload the configuration, and stop the node. The reload comes first, so that the
        node keeps running if the configuration is invalid.
        """
        if request.settings is not None:
            try:
                member.next_node = self._source.reload(self._config, member.node.name, request.settings)
            except VaultError as error:
                request.reply(False, f"{member.node.name} was not restarted: {error}")
                return
        member.restart_request = request
        if member.pid is None:
            self._restart(member)
        else:
            member.stop()

    def _restart(self, member: LaunchedNode) -> None:
        """Start a node whose supervisor has exited, and reply to the pending restart request."""
        request = member.restart_request
        assert request is not None
        member.was_killed = False
        is_started, text = self._start_again(member)
        if request.settings is not None and (
            waiting := config_reload.deferred_changes(self._config, member.node.config)
        ):
            text += f"\nThese changes take effect when you stop the cluster and start it again: {', '.join(waiting)}."
        request.reply(is_started, text)
        member.restart_request = None

    def _start_again(self, member: LaunchedNode) -> tuple[bool, str]:
        """Start the node and notify the operator. Return whether that succeeded, and the message."""
        self._is_settled, member.restart_at_ns = False, None
        try:
            self._lock.check_directory()
            member.start(self._release_in_child)
        except VaultError as error:
            ok, text = False, f"{member.node.name} cannot be started: {error}"
        else:
            ok, text = True, f"{member.node.name} was restarted"
        self._notify(text)
        return ok, text

    # ------------------------------------------------------------------ stopping

    def _stop_all(self) -> None:
        """Stop all nodes in parallel and wait for them. Another stop request during the wait kills them.

        The nodes keep running until the archiver has exited, so that it can release its lease. The writes that they
        acknowledge after that are archived from their disks.
        """
        earlier_requests = self._signals.stop_requests
        for service in self._services:
            service.stop()
        while any(one.running for one in self._services) or any(member.pid is not None for member in self._members):
            if not any(archiver.running for archiver in self._services[1:]):
                for member in self._members:
                    member.stop()
            self._signals.wait(_START_POLL_MS)
            now_ns = monotonic_ns()
            if self._signals.stop_requests > max(earlier_requests, 1):
                self._kill_all()
            for member in self._members:
                if member.poll(now_ns) and member.exit_code:
                    self._notify(member.describe_exit())
            for service in self._services:
                service.poll_stopping(now_ns)
        was_forced = self._signals.stop_requests > max(earlier_requests, 1)
        if self._archive_tail is not None and self._has_started and not was_forced and not self._data_loss:
            last_writes.archive(self._config, self._archive_tail, self._signals, self._release_in_child)
            if warning := last_writes.warning(self._config):
                self._notify(warning)

    def _kill_all(self) -> None:
        for member in self._members:
            member.kill()
        for service in self._services:
            service.kill()

    def _clear_runtime_dir(self) -> None:
        """Delete the launcher's runtime files, and those that killed nodes left behind. If the cluster has failed,
        leave the reason for `vaultdb status`.
        """
        for member in self._members:
            directory = member.node.runtime_dir
            if directory.is_dir():
                remove_private_dir(directory)
            if self._data_loss or (self._has_started and not self._signals.stop_requests and member.failed):
                with contextlib.suppress(VaultError):
                    os.close(make_private_dir(directory, levels=2))
                    view.record_failure(member.node, self._data_loss or member.describe_exit())
        empty_dir(self._config.runtime_dir)
        with contextlib.suppress(OSError):  # a node that another process runs may still use it
            self._config.runtime_dir.rmdir()
