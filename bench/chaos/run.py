"""Runs a cluster, its clients and a nemesis for some time, then heals the cluster and collects the records."""

from __future__ import annotations

import asyncio
import itertools
import random
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from typing import TypeVar

from bench.chaos import distance
from bench.chaos.clients import ClientProcess, ClientProcessSpec
from bench.chaos.cluster import MachineAddress, OperatedCluster
from bench.chaos.controls import drop_watch_event
from bench.chaos.nemesis import ChaosNemesis, NemesisEvent
from bench.chaos.progress import Impairment
from bench.chaos.record import DONE, REFUSED, UNKNOWN, ClientRecord
from bench.chaos.transports.registry import TRANSPORTS, VAULTDB_TRANSPORTS
from bench.chaos.workload import collections, limited, scripts
from bench.chaos.workload.base import WorkloadState
from bench.chaos.workload.reads import ReadOp
from bench.chaos.workload.writes import PutOp
from bench.checkers.history import RecordedOp
from bench.checkers.queues import QueueContents
from bench.checkers.watches import WatchTrace
from bench.harness.machines import MEMBERS
from vaultdb.errors import VaultError
from vaultdb.runtime.clock import NS_PER_S, deadline_after_ms, monotonic_ns, ms_until

T = TypeVar("T")
_RATE = 300.0
"""The operations per second that all clients together start, if the cluster keeps up."""
_CLIENTS = 8
"""The number of clients per transport."""
_OLD_FORMATS_SHARE = 0.2
"""The share of the faults' schedule that comes before the switch to the newest formats."""
_OLD_MEMBERS = 2
"""The number of members that run the previous release until the switch."""
_PROBE_CLIENT, _NEMESIS_CLIENT, _PROGRESS_CLIENT = 900, 901, 902
"""The client ids in the recorded history for the final check of the healed cluster, for the writes that the fault
injector (nemesis) makes itself, and for the scripts that must make progress in the healed cluster.
"""
_PROBE_TIMEOUT_MS = 60_000
_PROBE_PAUSE_S = 0.2
_FILLER_PREFIX = "nemesis/"
"""The prefix of the keys that the fault injector (nemesis) writes to fill the nodes' logs."""


@dataclass
class ChaosRun:
    """The recorded data of a run: the clients' histories, the injected faults and the final revision."""

    seed: int
    start_ns: int
    healing_ns: int = 0
    """The time at which the run began to undo all faults. No fault was injected later."""
    revision: int = 0
    """The final revision, the same on all members."""
    silent_revisions: int = 0
    """An upper bound on the number of revisions that changed only internal keys, such as tokens and retention rules.
    Watchers receive no event for such a revision.
    """
    records: list[ClientRecord] = field(default_factory=list)
    events: Sequence[NemesisEvent] = ()
    problems: list[str] = field(default_factory=list)
    """Problems that were found during the run."""
    impairments: Sequence[Impairment] = ()
    answers_ns: Mapping[int, Sequence[int]] = field(default_factory=dict)
    """The times at which each node was seen running."""
    switched_ns: int | None = None
    """The time from which the cluster used the newest formats, or None if it never did."""
    queues: dict[str, QueueContents] = field(default_factory=dict)
    """The final state of the Redis collections that served as queues."""
    local_reads: int = 0
    """The number of linearizable reads that nodes answered without asking the leader."""
    lease_holders: int = 0
    """The number of followers that were seen with a read lease after the switch to the newest formats."""
    lease_lengths_ms: Collection[float] = ()
    """The lengths of read leases that the nodes reported."""
    is_distant: bool = False

    @property
    def operations(self) -> list[RecordedOp]:
        recorded = [op for record in self.records for op in record.operations]
        return sorted([*recorded, *self._filler_writes()], key=lambda op: op.invoked_ns)

    def _filler_writes(self) -> list[RecordedOp]:
        """Returns the writes that the fault injector made to fill the nodes' logs. They are reconstructed from watch
        events.
        """
        writes = {
            PutOp(key, value)
            for trace in self.traces()
            for frame in trace.change_events
            for key, value in frame.changes.items()
            if key.startswith(_FILLER_PREFIX) and value is not None
        }
        return [RecordedOp(_NEMESIS_CLIENT, write, self.start_ns) for write in writes]

    def traces(self) -> list[WatchTrace]:
        """Returns the events that each watcher received. The `history` of each trace (what was really written) is left
        empty for the checkers to fill in.
        """
        return [
            WatchTrace(f"watcher {number} over {record.transport}", "", "", list(segments), {})
            for record in self.records
            for number, segments in enumerate(record.segments)
        ]

    @property
    def fault_count(self) -> int:
        """The number of faults that were injected. The event for an injection is recognized by its text, which ends
        with the fault's duration.
        """
        return sum(event.text.endswith(" s)") for event in self.events)

    def format_events(self) -> str:
        """Returns the faults and repairs as text, one per line."""
        return "\n".join(f"{(event.at_ns - self.start_ns) / NS_PER_S:6.1f} s  {event.text}" for event in self.events)

    def format_table(self) -> str:
        """Formats the number of operations by kind and transport as a table."""
        kinds = sorted({kind for record in self.records for kind, _ in record.outcomes})
        rows = [["", *(record.transport for record in self.records), REFUSED, UNKNOWN]]
        for kind in kinds:
            done = [record.outcomes[kind, DONE] for record in self.records]
            others = [sum(record.outcomes[kind, outcome] for record in self.records) for outcome in (REFUSED, UNKNOWN)]
            rows.append([kind, *(f"{count:,}" for count in (*done, *others))])
        return "\n".join(f"{kind:15}" + "".join(f"{cell:>10}" for cell in cells) for kind, *cells in rows)


def run(
    seconds: float,
    seed: int,
    faults: Collection[str] | None = None,
    *,
    is_control: bool = False,
    is_distant: bool = False,
) -> ChaosRun:
    """Runs load and faults for this many seconds, then heals the cluster. With `is_control`, bugs are planted in the
    clients to test that the checkers find them. For `is_distant`, see distance.py.
    """
    transports = VAULTDB_TRANSPORTS
    old_members = random.Random(seed).sample(range(MEMBERS), _OLD_MEMBERS)
    with OperatedCluster(old_members=old_members, has_tokens=seed % 4 == 0) as cluster, ExitStack() as stack:
        limited_token = limited.create_token(cluster) if cluster.token else ""
        token_revisions = cluster.digests()["revision"] if limited_token else 0  # Now every member knows the token.
        chaos_run = ChaosRun(seed, monotonic_ns(), answers_ns=cluster.answers_ns, is_distant=is_distant)
        nemesis = ChaosNemesis(cluster, seed, faults=faults)
        chaos_run.events, chaos_run.impairments = nemesis.events, nemesis.impairments
        processes = []
        with cluster.on_client_host():
            for number, transport in enumerate(transports):
                addresses, rate = list(cluster.addresses().values()), _RATE / len(transports)
                spec = ClientProcessSpec(
                    transport, 100 * number, _CLIENTS, rate, seed + number, addresses, limited_token, is_control
                )
                processes.append(ClientProcess(spec))
                stack.callback(processes[-1].close)
        nemesis.excuse(cluster.members, chaos_run.start_ns)  # The clients need some seconds to start.
        with cluster.sampling(), ExitStack() as variant:
            if is_distant:
                variant.enter_context(distance.separate_sites(cluster))
                variant.enter_context(
                    distance.large_writes(cluster, seed, f"{_FILLER_PREFIX}large", chaos_run.problems)
                )
            _inject_and_upgrade(chaos_run, cluster, nemesis, seconds)
        chaos_run.healing_ns, chaos_run.silent_revisions = monotonic_ns(), token_revisions + cluster.retention_changes
        _for_each_process(chaos_run, processes, ClientProcess.stop)
        try:
            nemesis.heal()
        except TimeoutError as error:
            chaos_run.problems.append(f"not healed: {error}")
        _for_each_process(chaos_run, processes, ClientProcess.wait)
        addresses = list(cluster.addresses().values())
        with cluster.on_client_host():
            probe = asyncio.run(_probe(transports, addresses))
        chaos_run.records.append(probe)
        chaos_run.problems += [f"a healed member does not serve: {example}" for example in probe.examples.values()]
        try:
            chaos_run.silent_revisions += 2  # The source of each script is stored once.
            with cluster.on_client_host():
                chaos_run.problems += asyncio.run(_check_progress(addresses, probe))
                chaos_run.queues = asyncio.run(_read_queues(addresses[0]))
            state = cluster.digests()
        except TimeoutError as error:
            chaos_run.problems.append(str(error))
        else:
            chaos_run.revision = state["revision"]
        chaos_run.records += _for_each_process(chaos_run, processes, lambda process: process.record(chaos_run.revision))
        chaos_run.problems += nemesis.unexpected_failures()
        if chaos_run.queues:
            chaos_run.problems += cluster.page_faults()
        chaos_run.local_reads = cluster.local_reads
        chaos_run.lease_holders = len(cluster.lease_holders)
        chaos_run.lease_lengths_ms = cluster.lease_lengths_ms
    if is_control:
        drop_watch_event(next(record for record in chaos_run.records if record.transport == "client"))
    return chaos_run


def _inject_and_upgrade(chaos_run: ChaosRun, cluster: OperatedCluster, nemesis: ChaosNemesis, seconds: float) -> None:
    """Injects faults into a cluster of two releases, completes its upgrade under load, and injects the other faults.

    The schedule pauses for the upgrade, which needs all members. If that is slow, the run is extended, so that most of
    it still uses the newest formats.
    """
    nemesis.run(_OLD_FORMATS_SHARE * seconds)
    nemesis.finish_faults()
    since_ns = monotonic_ns()
    nemesis.excuse(cluster.upgrade_members(), since_ns)
    nemesis.log_event("all members run the current code")
    try:
        nemesis.tend_while(cluster.switch_formats, "the newest formats are not in use")
    except TimeoutError as error:
        chaos_run.problems.append(f"not upgraded: {error}")
        return
    chaos_run.switched_ns = monotonic_ns()
    nemesis.log_event("the cluster uses the newest formats")
    nemesis.run(max((1 - _OLD_FORMATS_SHARE) * seconds, (chaos_run.switched_ns - chaos_run.start_ns) / NS_PER_S))


def _for_each_process(
    chaos_run: ChaosRun, processes: list[ClientProcess], action: Callable[[ClientProcess], T]
) -> list[T]:
    """Returns the result of `action` for each client process. A process that fails is reported and removed from
    `processes`; the histories of the others are still checked.
    """
    results = []
    for process in list(processes):
        try:
            results.append(action(process))
        except (EOFError, OSError) as error:
            processes.remove(process)
            chaos_run.problems.append(f"the clients over {process.transport} have failed: {error!r}")
    return results


async def _check_progress(addresses: Sequence[MachineAddress], record: ClientRecord) -> list[str]:
    workload = WorkloadState(_PROGRESS_CLIENT, random.Random(0))
    return await scripts.ScriptLoad(collections.RedisTransport, addresses, workload, record).check_progress()


async def _read_queues(address: MachineAddress) -> dict[str, QueueContents]:
    deadline_ns = deadline_after_ms(_PROBE_TIMEOUT_MS)
    while True:
        try:
            return await collections.read_contents(address)
        except VaultError as error:
            if ms_until(deadline_ns) <= 0:
                raise TimeoutError(f"the collections cannot be read: {error}") from error
            await asyncio.sleep(_PROBE_PAUSE_S)


async def _probe(transports: Sequence[str], addresses: Sequence[MachineAddress]) -> ClientRecord:
    """Checks the healed cluster by writing and reading through each member, over each transport, and returns the record
    of these requests.

    An election may still occur, so failed requests are retried until a time limit. The record's `examples` contains
    only errors that still occurred when the time was up.
    """
    record, rng = ClientRecord("probe"), random.Random(0)
    deadline_ns = deadline_after_ms(_PROBE_TIMEOUT_MS)
    workload = WorkloadState(_PROBE_CLIENT, rng)
    for name, address in itertools.product(transports, addresses):
        transport = TRANSPORTS[name]([address], rng)
        while True:
            await record.invoke(transport, PutOp(workload.register_key(), workload.value()), workload)
            await record.invoke(transport, ReadOp(workload.register_key()), workload)
            if not record.examples or ms_until(deadline_ns) <= 0:
                break
            record.examples.clear()
            await asyncio.sleep(_PROBE_PAUSE_S)
        await transport.close()
    return record
