"""The launcher's main loop: all nodes and the monitor of one machine, forked from one warm image and kept by one
thread. The image has imported everything before it forks, so the twenty processes of five nodes share most of their
memory.

Read from the top: `run` owns the data, checks, forks, waits until the cluster serves, reports, and then turns until
it is told to stop.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable

import setproctitle

from vaultdb.cluster import expansion, preflight, record, view
from vaultdb.cluster.launcher import config_reload
from vaultdb.cluster.launcher.children import EntryPoints, LaunchedMonitor, LaunchedNode, Notify
from vaultdb.cluster.launcher.control import ControlRequest, ControlServer, socket_path
from vaultdb.config import Config
from vaultdb.errors import ExitCode, Unavailable, VaultError
from vaultdb.runtime import clock
from vaultdb.runtime.clock import NS_PER_MS, monotonic_ns
from vaultdb.supervisor.identity import ProcessIdentity
from vaultdb.supervisor.ownership import DataLock, empty_dir, make_private_dir, remove_private_dir
from vaultdb.supervisor.signals import SignalInbox

START_DEADLINE_MS = 15_000
"""The nodes start in well under a second; a long log to replay, or a busy machine, may take longer."""
QUORUM_DEADLINE_MS = 3_000
"""A start waits no longer while fewer voters are up than must agree: the others were not started."""
_START_POLL_MS = 50
_START_HTTP_TIMEOUT_S = 0.3
_TICK_MS = 1_000


class ClusterRunner:
    """Owns the launcher's lock, the cluster's runtime directory, the control socket and every node under it."""

    def __init__(
        self,
        config: Config,
        source: config_reload.ConfigSource,
        entry_points: EntryPoints,
        notify: Notify,
        cluster: expansion.MembershipChanger,
    ) -> None:
        """`notify` gets a sentence for the operator whenever something happened. `cluster`: the one that is started; it
        answers or fails within growth.CHANGE_TIMEOUT_S, for this thread has children to look after.
        """
        self._config = config
        self._source = source
        self._notify = notify
        self._members = [LaunchedNode(config.node(address.id), entry_points.mains) for address in config.nodes]
        self._monitor = LaunchedMonitor(config, entry_points.monitor, notify)
        self._expansion = expansion.ClusterExpansion([member.node for member in self._members], cluster, notify)
        self._is_settled = False
        """All nodes serve as members, as far as was seen since one was started."""
        self._private_fds: list[int] = []
        """Descriptors that children close."""

    def run(self, report: Callable[[bool], None], release: Callable[[], None] = lambda: None) -> int:
        """Run the cluster until SIGTERM, Ctrl-C or a `stop` order; returns the launcher's exit status.

        `report` is called once when all is started: True, a leader and a quorum serve; False, not yet. `release` closes
        in each forked process what the caller does not share. Raises a VaultError when the cluster cannot be started;
        then nothing of it runs.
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
            if self._signals.stop_requests:
                return 0
            report(serves)
            return self._run_until_stopped()

    def _acquire_resources(self, cleanup: contextlib.ExitStack) -> None:
        """Take what only one launcher may have; check what its nodes will need."""
        preflight.check(self._config)
        lock = DataLock.acquire(record.lock_path(self._config))
        cleanup.callback(lock.release)
        directory = make_private_dir(self._config.runtime_dir, levels=1)
        cleanup.callback(os.close, directory)
        cleanup.callback(self._clear_runtime_dir)
        self._control = ControlServer(socket_path(self._config))
        cleanup.callback(self._control.remove)
        record.write(self._config, self._source.path, ProcessIdentity.of(os.getpid()), clock.wall_ms() / 1000)
        self._private_fds = [lock.fileno(), directory]

    def _release_in_child(self) -> None:
        self._signals.reset_in_child()
        self._control.close()
        self._monitor.close_in_child()
        for member in self._members:
            if member.restart_request is not None:
                member.restart_request.close()
        for fd in self._private_fds:
            os.close(fd)
        self._release_callers()

    # ------------------------------------------------------------------ starting

    def _wait_until_serving(self) -> bool:
        """Whether the cluster serves, once every node does or START_DEADLINE_MS has passed. Raises when a node failed.

        A quorum is not enough: a node that is about to fail must not be overlooked. But nodes whose own data is damaged
        do not keep the others down, as long as these are a majority.
        """
        deadline_ns = clock.deadline_after_ms(START_DEADLINE_MS)
        quorum_deadline_ns = clock.deadline_after_ms(QUORUM_DEADLINE_MS)
        damaged: list[LaunchedNode] = []
        while not self._signals.stop_requests:
            now_ns = monotonic_ns()
            self._monitor.poll(now_ns, self._release_in_child)
            failed = [member for member in self._members if member.poll(now_ns)]
            damaged += [member for member in failed if member.exit_code == ExitCode.CORRUPT_DATA]
            if len(damaged) * 2 >= len(self._members) or any(member not in damaged for member in failed):
                ended = "; ".join(member.describe_exit() for member in self._members if member in [*failed, *damaged])
                raise Unavailable(f"the cluster did not start: {ended}")
            for member in failed:
                self._notify(f"{member.describe_exit()}; it stays down until `rebuild {member.node.name}`")
            observed = self._probe_nodes()
            if not observed.lacks_quorum:
                quorum_deadline_ns = clock.deadline_after_ms(QUORUM_DEADLINE_MS)
            if self._is_settled or clock.ms_until(min(deadline_ns, quorum_deadline_ns)) <= 0:
                return observed.serves
            self._signals.wait(_START_POLL_MS)
        return False

    def _probe_nodes(self) -> view.ClusterView:
        """See how the nodes are, and take those into the cluster that wait for it."""
        observed = view.probe_cluster(self._config, _START_HTTP_TIMEOUT_S)
        running = {member.node.id for member in self._members if member.pid is not None}
        self._expansion.step(observed)
        # A node that has not said what its log holds may be about to wait for the cluster.
        all_reported = all(node.has_role for node in observed.nodes if node.node.id in running)
        missing = {node.node.id for node in observed.nodes} - running
        self._is_settled = (
            all_reported and observed.all_serve_except(missing) and not self._expansion.is_in_progress(observed)
        )
        return observed

    # ------------------------------------------------------------------ running

    def _run_until_stopped(self) -> int:
        while not self._signals.stop_requests:
            self._poll_children(monotonic_ns())
            if all(member.has_ended for member in self._members):
                self._notify("no node is running any more")
                return 1 if any(member.failed for member in self._members) else 0
            if self._signals.wait(self._ms_to_next_poll(), [self._control.fileno()]):
                request = self._control.accept()
                if request is not None:
                    self._handle_request(request)
        return 0

    def _ms_to_next_poll(self) -> float:
        due_ns = [self._monitor.restart_at_ns, *(member.restart_at_ns for member in self._members)]
        return max(0, min([_TICK_MS, *((at_ns - monotonic_ns()) / NS_PER_MS for at_ns in due_ns if at_ns is not None)]))

    def _poll_children(self, now_ns: int) -> None:
        if not self._is_settled:
            self._probe_nodes()
        self._monitor.poll(now_ns, self._release_in_child)
        for member in self._members:
            if not member.poll(now_ns):
                if member.restart_at_ns is not None and now_ns >= member.restart_at_ns:
                    self._start_again(member)
            elif member.restart_request is not None:
                self._restart(member)
            elif member.node.config.cluster.self_healing and member.schedule_restart(now_ns):
                self._notify(f"{member.describe_exit()}; it is started again")
            else:
                self._notify(f"{member.describe_exit()}; it stays down until `restart {member.node.name}`")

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
            request.reply(False, f"the launcher does not know the command {request.command!r} for {request.node!r}")
        elif member.restart_request is not None:
            request.reply(False, f"{request.node} is already being restarted")
        else:
            self._begin_restart(member, request)

    def _begin_restart(self, member: LaunchedNode, request: ControlRequest) -> None:
        """Check the new configuration first: a running node is not stopped for one that cannot be used."""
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
        """Carry out the member's restart request: its supervisor has ended."""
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
        """Returns whether it was started, and says so."""
        self._is_settled, member.restart_at_ns = False, None
        try:
            member.start(self._release_in_child)
        except VaultError as error:
            ok, text = False, f"{member.node.name} cannot be started: {error}"
        else:
            ok, text = True, f"{member.node.name} was started again"
        self._notify(text)
        return ok, text

    # ------------------------------------------------------------------ stopping

    def _stop_all(self) -> None:
        """All nodes at once, each in its own order; a further stop request kills them."""
        earlier_requests = self._signals.stop_requests
        self._monitor.stop()
        for member in self._members:
            member.stop()
        while self._monitor.running or any(member.pid is not None for member in self._members):
            self._signals.wait(_START_POLL_MS)
            now_ns = monotonic_ns()
            if self._signals.stop_requests > max(earlier_requests, 1):
                self._kill_all()
            for member in self._members:
                if member.poll(now_ns) and member.exit_code:
                    self._notify(member.describe_exit())
            self._monitor.poll_stopping(now_ns)

    def _kill_all(self) -> None:
        for member in self._members:
            member.kill()
        self._monitor.kill()

    def _clear_runtime_dir(self) -> None:
        """Delete what killed nodes left, and the cluster's own files."""
        for member in self._members:
            directory = member.node.runtime_dir
            if directory.is_dir():
                remove_private_dir(directory)
        empty_dir(self._config.runtime_dir)
        with contextlib.suppress(OSError):  # a node that is not this launcher's may have its place there
            self._config.runtime_dir.rmdir()
