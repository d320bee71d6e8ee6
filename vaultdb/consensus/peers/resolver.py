"""The numeric addresses of peers, for the loop: libzmq would look names up in the thread that all connections share."""

from __future__ import annotations

from vaultdb import limits
from vaultdb.consensus.conditions import LoggedCondition
from vaultdb.consensus.mailbox import Mailbox
from vaultdb.net import hosts
from vaultdb.net.dns import DnsResult, Resolver, resolve_in_thread
from vaultdb.runtime.clock import monotonic_ns


class PeerResolver:
    """Remembers the last good answer for each name: one that cannot be looked up now has not moved."""

    def __init__(self, resolve: Resolver = hosts.resolve) -> None:
        self._resolve = resolve
        self._cache: dict[str, tuple[str, ...]] = {}
        self._in_flight: set[str] = set()
        self._needed: set[str] = set()
        self._failure_condition = LoggedCondition(
            "a peer's name cannot be looked up", "a peer's name is missed no more"
        )
        self._answers: Mailbox[DnsResult] = Mailbox()

    @property
    def fd(self) -> int:
        """Readable when `collect_results` has something."""
        return self._answers.fd

    @property
    def is_resolving(self) -> bool:
        return bool(self._in_flight)

    def addresses(self, host: str) -> tuple[str, ...]:
        """The best first; none as long as there was no answer."""
        return (host,) if hosts.is_address(host) else self._cache.get(host, ())

    def prefer(self, host: str, address: str) -> None:
        """It works: let it be the first from now on."""
        if (cached := self._cache.get(host)) and address in cached:
            self._cache[host] = _first(address, cached)

    def look_up(self, host: str) -> None:
        """`collect_results` will tell. One look-up for a name at a time, and a bounded number of them."""
        if not hosts.is_address(host) and host not in self._in_flight and len(self._in_flight) < limits.DNS_LOOKUPS_MAX:
            self._in_flight.add(host)
            resolve_in_thread(host, self._answers.put, self._resolve)

    def collect_results(self) -> set[str]:
        """The names that were looked up since the last call, with or without success."""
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
        """The log is to tell when one of these cannot be looked up; nobody waits for others any more."""
        self._needed = names
        self._failure_condition.retain(names, monotonic_ns())


def _first(address: str, addresses: tuple[str, ...]) -> tuple[str, ...]:
    """`addresses`, with this one at their head if it is one of them."""
    return tuple(sorted(addresses, key=lambda other: other != address))
