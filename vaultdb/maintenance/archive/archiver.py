"""The archiver, `vaultdb archive`. It waits for the cluster's lease, and keeps the archive while it holds it.

One thread renews the lease and ships the log (shipper.py). A second takes bases, checks and prunes (upkeep.py), and a
third reports to the nodes, so that neither a long task nor a dead node delays the log.

The lease only avoids duplicate work. An archiver that has lost it without noticing does no harm, because it creates
objects with the same data as its successor's, and replaces none.
"""

from __future__ import annotations

import contextlib
import re
import secrets
import socket
import sys
import threading
from collections.abc import Callable
from concurrent.futures import FIRST_COMPLETED, Future, wait
from typing import Any, NamedTuple

from vaultdb import limits
from vaultdb.config import Config
from vaultdb.errors import ExitCode, Lost, VaultError
from vaultdb.maintenance.archive import format as fmt
from vaultdb.maintenance.archive.shipper import LogShipper, idle_interval_ms
from vaultdb.maintenance.archive.source import ClusterSource
from vaultdb.maintenance.archive.store import Store, open_store
from vaultdb.maintenance.archive.upkeep import Upkeep
from vaultdb.maintenance.archive.writer import TimelineWriter
from vaultdb.runtime import clock
from vaultdb.runtime.logs import logger
from vaultdb.runtime.supervisor_link import SupervisorLink

_INTERVAL_MS = 1_000
"""The interval at which the archiver uploads new log entries, and at which it reports its status to the nodes."""
_RENEW_MS = limits.ARCHIVER_LEASE_MS // 4
_MEMBERS_EVERY_REPORTS = 10
_LOG_FAULT_MS = 60_000
"""The interval at which a lasting failure is logged. Its message may differ with each attempt."""
_POLL_S = 0.2
_STOP_S = 30.0
"""How long a stopping archiver may take to ship the last entries and release its lease."""
_CLEANUP_S = 2.0


class _Activity(NamedTuple):
    """One period in which this archiver is the active one."""

    timeline: str
    since_ms: int
    shipper: LogShipper
    upkeep: Upkeep


def run(config: Config, supervision: SupervisorLink, node: str | None = None) -> int:
    """Run an archiver until it is asked to stop. It reads from the member `node` if possible.

    Return the exit status, which is 1 if the last writes could not be archived. Raises ConfigInvalid.
    """

    def keeps_running() -> bool:
        supervision.heartbeat()
        return not supervision.stopping

    # The archiver retries by itself, so that it can renew its lease and report the failure in between.
    store = open_store(config.backup.archive, patience_ms=0)
    archiver = Archiver(config, ClusterSource(config, node), store)
    archiver.run(keeps_running)
    return ExitCode.CLEAN if archiver.activity is None else 1


class Archiver:
    def __init__(self, config: Config, source: ClusterSource, store: Store) -> None:
        self._config = config
        self._source = source
        self._store = store
        host = re.sub("[^A-Za-z0-9.-]", "", socket.gethostname()).lstrip(".-")[:64] or "archiver"
        self.owner = f"{host}-{secrets.token_hex(4)}"
        self._log = logger("archiver")
        self._stopping = threading.Event()
        self._threads: list[Future[None]] = []
        self.activity: _Activity | None = None
        self._holder: str | None = None
        self._lease_end_ns = self._renew_ns = self._tenures = 0
        self._is_cut_off = False
        """True if the last attempt to renew the lease failed, as it does while the cluster has no quorum."""
        self._abandon: str | None = None
        """The name of an archived history (timeline) that the cluster's log no longer continues, so that a new one must
        be started.
        """
        self._fault: str | None = None
        self._log_fault_ns = 0

    def run(self, keeps_running: Callable[[], bool]) -> None:
        """Work until `keeps_running`, which is called several times a second, returns False. Failures of the cluster
        and of the store are logged and retried.
        """
        self._log.info("archiver started", archive=self._store.location, owner=self.owner)
        shipping = _in_thread(self._ship_until_stopped)
        self._threads += [shipping, _in_thread(self._report_until_stopped)]
        try:
            while keeps_running():
                for thread in wait([*self._threads], _POLL_S, FIRST_COMPLETED).done:
                    thread.result()  # raises if the thread has crashed
                    self._threads.remove(thread)
        finally:
            self._stopping.set()
            wait([shipping], _STOP_S)
            if (activity := self.activity) is not None:
                self._log.error("the archiver stopped before it had archived the last writes", why=self._fault)
                activity.upkeep.cancelled.set()
            wait([*self._threads], _CLEANUP_S)

    def drain(self) -> bool:
        """Ship the whole log, and return whether all of it can be restored."""
        if self.activity is not None:
            self.activity.shipper.awaited_index = sys.maxsize
        while not self.step():
            pass
        return self._fault is None and (self.activity is None or self.activity.upkeep.has_base)

    def step(self) -> bool:
        """Renew the lease if that is due, and ship one segment if this archiver is active. Return False if more entries
        are waiting.
        """
        try:
            if self.activity is None or clock.monotonic_ns() >= self._renew_ns:
                self._follow_lease()
            is_done = self.activity is None or self.activity.shipper.ship()
        except VaultError as error:
            if self._fault is None or isinstance(error, Lost) or clock.monotonic_ns() >= self._log_fault_ns:
                self._log.error("the log is not being archived", why=str(error))
                self._log_fault_ns = clock.deadline_after_ms(_LOG_FAULT_MS)
            self._fault = str(error)
            if self.activity is not None:
                self.activity.shipper.is_interrupted = True
            if isinstance(error, Lost) and self.activity is not None:
                self._abandon = self.activity.timeline
                self._deactivate()
            return True
        if self._fault is not None:
            self._fault = None
            self._log.info("the archiver has recovered")
        return is_done

    def report(self) -> dict[str, Any] | None:
        """Return the status report for the nodes (health/status_model.py), or None if this archiver is not the active
        one. Reports continue while the cluster has no quorum, so that a restarted node learns where the archive ends.
        """
        if (activity := self.activity) is None or not (self._tenure() or self._is_cut_off):
            return None
        position, upkeep = activity.shipper.position, activity.upkeep
        complete_ms = upkeep.complete_ms
        log_fault = self._fault or upkeep.listing_fault
        faults = {"log_fault": log_fault, "base_fault": upkeep.base.fault, "check_fault": upkeep.check.fault}
        return {
            "owner": self.owner,
            "timeline": activity.timeline,
            "index": 0 if position is None else position.index,
            "lag_ms": None if complete_ms is None else max(0, clock.wall_ms() - complete_ms),
            "active_since_ms": activity.since_ms,
            "base_ms": upkeep.base.done_ms,
            "base_interval_ms": upkeep.base.interval_ms,
            "check_ms": upkeep.check.done_ms,
            "check_interval_ms": upkeep.check.interval_ms,
            "gap_ms": upkeep.gap_ms,
            **{name: fault and fault[: limits.ARCHIVER_FAULT_CHARACTERS_MAX] for name, fault in faults.items()},
        }

    def start_upkeep(self, upkeep: Upkeep) -> None:
        self._threads.append(_in_thread(upkeep.run))

    def _ship_until_stopped(self) -> None:
        self._source.find_wanted()
        while not self._stopping.is_set():
            next_ns = clock.deadline_after_ms(_INTERVAL_MS)
            if self.step():
                self._stopping.wait(max(0.0, clock.ms_until(next_ns) / 1000))
        if self.activity is not None:
            while not self.drain():
                if self._is_cut_off:
                    return
                clock.sleep_ms(1000 * _POLL_S)
            self._deactivate()
            with contextlib.suppress(VaultError):  # the lease expires by itself
                self._source.release(self.owner)

    def _report_until_stopped(self) -> None:
        count = 0
        while not self._stopping.wait(_INTERVAL_MS / 1000):
            count += 1
            if count % _MEMBERS_EVERY_REPORTS == 1:
                with contextlib.suppress(VaultError):
                    self._source.refresh_members()
            self._source.report(self.report)

    def _follow_lease(self) -> None:
        """Claim the lease, and start or stop working accordingly."""
        name = self._claim()
        if self.activity is not None and self.activity.timeline != name:
            self._deactivate()
        if self.activity is None and name is not None:
            timeline = TimelineWriter(self._store, name)
            shipper = LogShipper(self._source, timeline, self._claim, idle_interval_ms(self._config.backup))
            upkeep = Upkeep(self._config, self._source, timeline, shipper, self._tenure)
            self.activity = _Activity(name, clock.wall_ms(), shipper, upkeep)
            self._log.info("this archiver is active", timeline=name)
            self.start_upkeep(upkeep)

    def _claim(self) -> str | None:
        """Take or renew the lease. Return the cluster's timeline, or None if another archiver is active."""
        # Without writes, only renewals advance the archive, so a low `lag_max_ms` needs more of them.
        renew_ns = clock.deadline_after_ms(min(_RENEW_MS, idle_interval_ms(self._config.backup)))
        end_ns = clock.deadline_after_ms(limits.ARCHIVER_LEASE_MS)
        try:
            holder, name = self._source.claim(self.owner, fmt.new_timeline_name(clock.wall_ms()), self._abandon)
        except VaultError:
            self._is_cut_off = True
            raise
        self._is_cut_off = False
        if not self._tenure():
            self._tenures += 1
        if name is None and holder not in (None, self._holder):
            self._log.info("another archiver is active", holder=holder)
        self._holder = holder
        self._lease_end_ns, self._renew_ns = (0, 0) if name is None else (end_ns, renew_ns)
        return name

    def _tenure(self) -> int:
        """Return the number of the unbroken period for which the lease has been held, or 0 without the lease."""
        return self._tenures if clock.monotonic_ns() < self._lease_end_ns else 0

    def _deactivate(self) -> None:
        if self.activity is not None:
            self.activity.upkeep.cancelled.set()
            self.activity = None


def _in_thread(work: Callable[[], None]) -> Future[None]:
    """Run `work` in a thread that does not delay the exit of the process, since it may wait for a dead server."""
    future: Future[None] = Future()

    def run() -> None:
        try:
            work()
        except BaseException as error:  # noqa: BLE001  raised again by the main thread
            future.set_exception(error)
        else:
            future.set_result(None)

    threading.Thread(target=run, daemon=True).start()
    return future
