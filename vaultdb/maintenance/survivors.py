"""The safety checks of `recover`: the majority must really be lost, and no other survivor may have more data.

A node counts as lost only if it accepts no connection. A node that runs but does not report its log could have any
write, or could belong to a cluster that still works, so it stops the recovery.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from vaultdb.cluster import discovery, view
from vaultdb.cluster.view import ProbedNode
from vaultdb.config import Config, NodeConfig
from vaultdb.errors import Unavailable
from vaultdb.maintenance import stopped_node
from vaultdb.maintenance.loginspect import LogEnd
from vaultdb.net import hosts


class Survivor(NamedTuple):
    """Another node that still has data, and the end of its log."""

    name: str
    end: LogEnd


def compare(config: Config, source: Path, mine: LogEnd, copies: Sequence[Path], ignored: Collection[str]) -> list[str]:
    """Check that it is safe to recover from the data directory `source`, whose log ends at `mine`. Return a report on
    the other nodes, or raise Unavailable.

    `copies` are more data directories to compare, and `ignored` are the nodes that must not be contacted.
    """
    here, faults = _stopped_survivors(config, source)
    given = [Survivor(str(directory), stopped_node.read_log_end(directory)) for directory in copies]
    probed = list(_probe_members(config, mine, ignored))
    running = [found for one in probed if (found := _running_survivor(one, mine)) is not None]
    _check_silent([one for one in probed if one.status is None and not one.is_waiting_to_join])
    others = [*here, *given, *running]
    _check_one_cluster(mine, others)
    # With another --data, the directories next to `source` may be copies, so they do not count towards a majority.
    beside, _ = _stopped_survivors(replace(config, data_dir=str(source.absolute().parent)), source)
    compared = [*others, *(one for one in beside if one.end.cluster_id == mine.cluster_id and one not in others)]
    _check_newest(source, mine, compared)
    advice = (
        "Start those nodes, and no writes will be lost. If one has unusable data, move its data directory away, and run"
        " this command again"
    )
    check_minority(mine, others, advice)
    return describe(mine, compared) + faults


def newest(survivors: Sequence[Survivor]) -> Survivor | None:
    """Logs are compared by term first, because a later leader may have replaced the last entries of an older log."""
    return max(survivors, key=lambda one: one.end.position, default=None)


def check_minority(mine: LogEnd, others: Sequence[Survivor], advice: str) -> None:
    """Raise Unavailable if a majority has its data. A log that has replaced a lost one has no vote."""
    left = mine.voters & {end.node for end in (mine, *(other.end for other in others)) if not end.is_replacement}
    if len(left) > len(mine.voters) // 2:
        raise Unavailable(
            f"recovery is not needed: a majority ({len(left)} of the {len(mine.voters)} voters) still have their data."
            f" {advice}"
        )


def describe(mine: LogEnd, compared: Sequence[Survivor]) -> list[str]:
    """Return a line for each compared log, and one that names the remaining members."""
    report = [f"{one.name}: the last entry has term {one.end.term} and index {one.end.index}." for one in compared]
    known = {mine.node, *(one.end.node for one in compared)}
    if lost := [member.name for member in mine.members if member.id not in known]:
        report.append(f"These members could not be compared, and are assumed to be lost: {', '.join(lost)}.")
    return report


def _stopped_survivors(config: Config, source: Path) -> tuple[list[Survivor], list[str]]:
    """Return the nodes in the data directory, except `source`, and a message for each one that cannot be read."""
    found, faults = stopped_node.find_local(config)
    others = [one for one in found if one.node.data_dir.resolve() != source.resolve()]
    return [Survivor(str(one.node.data_dir), one.end) for one in others], faults


def _probe_members(config: Config, mine: LogEnd, ignored: Collection[str]) -> Iterator[ProbedNode]:
    """Probe the nodes that the configuration, the log, or any other member lists. As on a node, the addresses in the
    configuration take precedence.
    """
    addresses = {address.id: address for address in (*mine.members, *config.nodes)}
    done: set[int] = set()
    while pending := [
        one for one in addresses.values() if one.id not in done and {one.name, str(one.id)}.isdisjoint(ignored)
    ]:
        done.update(one.id for one in pending)
        for probed in view.probe_in_parallel([NodeConfig(config, one) for one in pending]):
            if probed.membership and probed.cluster_id == mine.cluster_id:
                addresses = {one.id: one for one in discovery.member_addresses(probed.membership)} | addresses
            if not _is_unrelated(probed, mine):
                yield probed
    names = [address.name for address in addresses.values()]
    if unknown := [name for name in ignored if name not in (*names, *map(str, addresses))]:
        raise Unavailable(f"unknown node {unknown[0]!r} in --ignore; the nodes are {', '.join(names)}")


def _is_unrelated(probed: ProbedNode, mine: LogEnd) -> bool:
    """Return whether the answer came from a cluster with another name, or from a local cluster on other data."""
    if probed.status is None:
        return False
    is_local = probed.supervisor is None and not discovery.may_run_elsewhere(probed.node.config)
    is_other = probed.cluster_id not in (None, mine.cluster_id)
    return probed.status.cluster not in (None, mine.cluster) or (is_local and is_other)


def _running_survivor(probed: ProbedNode, mine: LogEnd) -> Survivor | None:
    """Return the end of the log that a node reports, or None if it gave no status or has no data. Raises Unavailable if
    its cluster works, or if its status is incomplete.
    """
    name, status = probed.node.name, probed.status
    if status is None:
        return None
    if not status.consensus_serves:
        raise _cannot_compare(probed, "its consensus process is not responding")
    if probed.cluster_id is None:
        return None
    if probed.serves or status.leader_id is not None:
        if probed.cluster_id == mine.cluster_id:
            raise Unavailable(
                f"{name} reports that the cluster still has a leader, so recovery is not needed. To repair a damaged"
                " node, use `vaultdb rebuild`"
            )
        raise Unavailable(
            f"this cluster appears to have been recovered or restored already: {name} is running in a new cluster."
            " If the new cluster has the data that you need, move this node's data directory aside, and add the node"
            " as a new member. Otherwise, stop all nodes of the new cluster and try again"
        )
    if status.last_term is None or status.stable_index is None:
        raise _cannot_compare(probed, "its release is too old to report where its log ends", retry="Upgrade it")
    node = probed.node.id if status.id is None else status.id
    end = replace(mine, node=node, cluster_id=probed.cluster_id, term=status.last_term, index=status.stable_index)
    return Survivor(f"{name} (running)", replace(end, is_replacement=False))


def _check_silent(silent: Sequence[ProbedNode]) -> None:
    """Raise Unavailable if one of these nodes, which gave no status, is running."""
    with ThreadPoolExecutor() as threads:
        for probed, is_running in zip(silent, threads.map(_is_running, silent), strict=True):
            if is_running:
                raise _cannot_compare(probed, str(probed.error))


def _is_running(probed: ProbedNode) -> bool:
    """The peer port is tried too, because a node votes and stores writes while its api process is down."""
    me = probed.node.me
    return probed.observation.refuses_status or any(
        hosts.accepts_connections(me.host, port, view.PARALLEL_TIMEOUT_S) for port in (me.http_port, me.peer_port)
    )


def _cannot_compare(probed: ProbedNode, reason: str, retry: str = "") -> Unavailable:
    name = probed.node.name
    retry = retry or ("Try again with the root token" if probed.node.config.security.tokens else "Try again")
    return Unavailable(
        f"cannot check whether the running node {name} has newer data than the node being recovered: {reason}."
        f" {retry}, or stop {name} and compare the two logs with `vaultdb log verify`. To recover without its data, add"
        f" --ignore {name}"
    )


def _check_one_cluster(mine: LogEnd, others: Sequence[Survivor]) -> None:
    for other in others:
        if other.end.cluster_id != mine.cluster_id:
            raise Unavailable(
                f"{other.name} has a different cluster id than the data being recovered, probably because of an earlier"
                f" recovery. To keep its data, start that node instead. Otherwise, move {other.name} away and try again"
            )


def _check_newest(source: Path, mine: LogEnd, others: Sequence[Survivor]) -> None:
    best = newest(others)
    if best is not None and best.end.position > mine.position:
        raise Unavailable(
            f"{best.name} has newer data: its last entry has term {best.end.term} and index {best.end.index}, while"
            f" {source} ends at term {mine.term} and index {mine.index}; recover from the newer data instead"
        )
