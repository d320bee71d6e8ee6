"""Finds the IP addresses on which a node listens, from `listen` or `host` in its [[node]] table.

A machine that has just booted may not reach its DNS server or have its address yet, so the node waits for both.
"""

from __future__ import annotations

from ipaddress import ip_address
from queue import Empty, SimpleQueue

from vaultdb.config import NodeConfig
from vaultdb.errors import ConfigInvalid
from vaultdb.net import hosts
from vaultdb.net.dns import DnsResult, Resolver, resolve_in_thread
from vaultdb.runtime.clock import NS_PER_S, monotonic_ns, sleep_ms
from vaultdb.runtime.logs import logger
from vaultdb.runtime.supervisor_link import HEARTBEAT_INTERVAL_MS, SupervisorLink

_RETRY_S = 1


def addresses(node: NodeConfig, supervision: SupervisorLink, resolve: Resolver = hosts.resolve) -> list[str]:
    """Return the node's addresses that this machine has, the preferred one first.

    This sends heartbeats while it waits for an address, and returns an empty list if the process is stopped meanwhile.
    Raises ConfigInvalid if the other members could not reach the node there.
    """
    log, logged_error, started_ns = logger("listening"), "", monotonic_ns()
    while not supervision.stopping:
        answer = _resolve(node.listen_host, supervision, resolve)
        found = [address for address in answer.addresses if hosts.is_local_address(address)]
        if found:
            if logged_error:
                log.info("the listen address is available", waited_s=(monotonic_ns() - started_ns) // NS_PER_S)
            _check_reachable(node, found, supervision, resolve)
            return found
        fault = answer.error or f"{', '.join(answer.addresses)} is not an address of this machine"
        if fault != logged_error and not supervision.stopping:
            log.warning("waiting for the listen address to become available", host=node.listen_host, why=fault)
            logged_error = fault
        _pause(supervision)
    return []


def _check_reachable(node: NodeConfig, found: list[str], supervision: SupervisorLink, resolve: Resolver) -> None:
    """Raise ConfigInvalid if the node would listen only on loopback although it has remote peers. This happens because
    Debian's /etc/hosts maps a machine's own name to 127.0.1.1.
    """
    if node.has_listen or not _is_loopback(found):
        return
    for peer in node.peers:
        if peer.host != node.me.host and not _is_loopback(_resolve(peer.host, supervision, resolve).addresses):
            if supervision.stopping:
                return
            fault = f"its host {node.me.host} resolves to {found[0]} on this machine, which {peer.name} cannot reach"
            advice = 'set `listen` in its [[node]] table, for example listen = "0.0.0.0"'
            raise ConfigInvalid(node.name, [f"{fault}; {advice}"])


def _is_loopback(found: tuple[str, ...] | list[str]) -> bool:
    return bool(found) and all(ip_address(address).is_loopback for address in found)


def _resolve(host: str, supervision: SupervisorLink, resolve: Resolver) -> DnsResult:
    """Resolve `host` while sending heartbeats. The result has no address if the process is stopped meanwhile."""
    if hosts.is_address(host):
        return DnsResult(host, (host,))
    answers: SimpleQueue[DnsResult] = SimpleQueue()
    resolve_in_thread(host, answers.put, resolve)
    while not supervision.stopping:
        supervision.heartbeat()
        try:
            return answers.get(timeout=HEARTBEAT_INTERVAL_MS / 1000)
        except Empty:
            continue
    return DnsResult(host, ())


def _pause(supervision: SupervisorLink) -> None:
    until_ns = monotonic_ns() + _RETRY_S * NS_PER_S
    while not supervision.stopping and monotonic_ns() < until_ns:
        supervision.heartbeat()
        sleep_ms(HEARTBEAT_INTERVAL_MS)
