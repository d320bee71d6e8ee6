"""Resolves the host names of peers in the background. libzmq would block the thread that all connections share."""

from __future__ import annotations

from vaultdb import limits
from vaultdb.consensus.conditions import LoggedCondition
from vaultdb.consensus.mailbox import Mailbox
from vaultdb.net import hosts
from vaultdb.net.dns import DnsResult, Resolver, resolve_in_thread
from vaultdb.runtime.clock import monotonic_ns


class PeerResolver:
    """Caches the last successful result for each name, so that a DNS failure does not make a peer unreachable."""

    def __init__(self, resolve: Resolver = hosts.resolve) -> None:
        self._resolve = resolve
        self._cache: dict[str, tuple[str, ...]] = {}
        self._in_flight: set[str] = set()
        self._needed: set[str] = set()
        self._failure_condition = LoggedCondition(
            "cannot resolve a peer's host name", "a peer's host name resolves again or is no longer used"
        )
        self._answers: Mailbox[DnsResult] = Mailbox()

    @property
    def fd(self) -> int:
        """A descriptor that is readable when `collect_results` has results."""
        return self._answers.fd

    @property
    def is_resolving(self) -> bool:
        return bool(self._in_flight)

    def addresses(self, host: str) -> tuple[str, ...]:
        """Return the cached IP addresses of `host`, starting with the address that last worked.

        The result is empty until `host` has been resolved.
        """
        return (host,) if hosts.is_address(host) else self._cache.get(host, ())

    def prefer(self, host: str, address: str) -> None:
        """Move `address`, which has worked, to the front of the addresses of `host`."""
        if (cached := self._cache.get(host)) and address in cached:
            self._cache[host] = _first(address, cached)

    def look_up(self, host: str) -> None:
        """Start resolving `host` in the background. `collect_results` picks up the result.

        Do nothing if `host` is a numeric address or is being resolved already, or if DNS_LOOKUPS_MAX lookups are in
        flight.
        """
        if not hosts.is_address(host) and host not in self._in_flight and len(self._in_flight) < limits.DNS_LOOKUPS_MAX:
            self._in_flight.add(host)
            resolve_in_thread(host, self._answers.put, self._resolve)

    def collect_results(self) -> set[str]:
        """Cache the finished lookups, and return their names, including those that failed."""
        answers = self._answers.take()
        for answer in answers:
            self._in_flight.discard(answer.host)
            if answer.addresses:
                before = self._cache.pop(answer.host, answer.addresses)[0]
                self._cache[answer.host] = _first(before, answer.addresses)
            is_missed = not answer.addresses and answer.host in self._needed
            fields = {"host": answer.host, "why": answer.error, "last": self._cache.get(answer.host, ())}
            self._failure_condition.report(is_missed, monotonic_ns(), answer.host, **fields if is_missed else {})
        while len(self._cache) > limits.DNS_NAMES_MAX:
            del self._cache[next(iter(self._cache))]
        return {answer.host for answer in answers}

    def set_needed(self, names: set[str]) -> None:
        """Set the names for which failed lookups are logged."""
        self._needed = names
        self._failure_condition.retain(names, monotonic_ns())


def _first(address: str, addresses: tuple[str, ...]) -> tuple[str, ...]:
    """Return `addresses` with `address` moved to the front, if it is among them."""
    return tuple(sorted(addresses, key=lambda other: other != address))
