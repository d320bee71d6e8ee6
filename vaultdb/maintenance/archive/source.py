"""The archiver's connection to its cluster."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Callable, Sequence
from functools import partial
from http.client import HTTPResponse
from typing import Any, NamedTuple
from urllib.parse import urlencode

import msgpack

from vaultdb.client._failover import Address, Failover, summary
from vaultdb.client.admin import ClusterAdmin
from vaultdb.client.node_http import NodeHttpClient, Response
from vaultdb.cluster.discovery import member_addresses
from vaultdb.config import Config, NodeAddress
from vaultdb.errors import Compacted, ConfigInvalid, Forbidden, NotFound, Unauthorized, Unavailable, VaultError
from vaultdb.health.status_model import Members
from vaultdb.maintenance.archive.format import Position
from vaultdb.net import hosts, known_members, tokens
from vaultdb.net.tls import trust_of
from vaultdb.runtime.logs import logger

_TIMEOUTS_S = (1.0, 15.0)
"""The timeout for each node on the first and on the second pass over the nodes. The first is short, to skip a frozen
node quickly.
"""
_REPORT_TIMEOUT_S = 2.0
_DIGEST_TIMEOUT_S = 630.0


class LogPage(NamedTuple):
    entries: list[bytes]
    head: Position
    """The cluster's current log index and revision, with a timestamp. The log up to that index contains every write
    that was acknowledged before the timestamp.
    """
    timeline: str | None
    cluster_id: str


class StateHash(NamedTuple):
    index: int  # type: ignore[assignment]  # shadows the unused tuple.index
    revision: int
    digest: str
    node: str


class ClusterSource:
    """Sends the archiver's requests to a node that answers them. Every method raises VaultError if none does.

    `claim`, `release` and `read_log` share connections, and so belong to one thread. `report` belongs to another.
    """

    def __init__(self, config: Config, wanted: str | None = None) -> None:
        """`wanted` is the name or id of the member to use whenever it answers. Raises ConfigInvalid if the token or the
        certificates cannot be read.
        """
        self._config = config
        self._wanted = wanted
        self._wanted_id: int | None = None
        self._is_diverted = False
        self._token_file = config.security.token_file
        self._trust = trust_of(config.security)
        self._token = tokens.find(self._token_file)
        self._configured = {node.id: (node.host, node.http_port) for node in config.nodes}
        self._members = self._configured
        self._preferred: Address | None = None
        self._clients: dict[tuple[Address, float], NodeHttpClient] = {}

    def claim(self, owner: str, new_timeline: str, abandon: str | None) -> tuple[str | None, str | None]:
        """Take or renew the lease that makes `owner` the active archiver. Return the holder of the lease, and the name
        of the timeline (archived history) to write to. The name is None if another archiver holds the lease.

        The cluster switches to `new_timeline` if it has no timeline yet, or if its timeline is named `abandon`.
        """
        query = {"owner": owner, "timeline": new_timeline} | ({"abandon": abandon} if abandon else {})
        found = json.loads(self._request("PUT", f"/cluster/archiver?{urlencode(query)}").body)
        return found["owner"], found["timeline"]

    def release(self, owner: str) -> None:
        self._request("DELETE", f"/cluster/archiver?owner={owner}")

    def read_log(self, after: int | None) -> LogPage:
        """Return the first few log entries after the index `after`, and the cluster's current position. If `after` is
        None, only the position is returned. Raises Compacted if no node has the entries.
        """
        found = msgpack.unpackb(
            self._request("GET", "/cluster/log" + ("" if after is None else f"?after={after}")).body
        )
        head = Position(found["index"], found["revision"], found["time_ms"])
        return LogPage(found["entries"], head, found["timeline"], found["cluster_id"])

    def report(self, current: Callable[[], dict[str, Any] | None]) -> None:
        """Send the current report, if there is one, to every member. Those that do not answer are skipped."""
        for address in self._members.values():
            if (report := current()) is None:  # The lag grows while a dead member is tried.
                return
            with contextlib.suppress(VaultError):
                client = self._client(address, _REPORT_TIMEOUT_S)
                client.request("PUT", "/cluster/archiver/report", json.dumps(report).encode())

    def find_wanted(self) -> None:
        """Look up the members, if the cluster answers. Raises ConfigInvalid if the wanted one is not among them."""
        names: list[str] = []
        if self._wanted is not None or self._remembered():
            with contextlib.suppress(VaultError):
                names = self.refresh_members()
        if names and self._wanted is not None and self._wanted_id is None:
            raise ConfigInvalid("--node", [f"there is no node {self._wanted!r}; the nodes are {', '.join(names)}"])

    def refresh_members(self) -> list[str]:
        """Update the members' addresses, go back to the wanted member, and return the members' names."""
        membership = self._fetch_members()
        if members := member_addresses(membership):
            self._members = {member.id: (member.host, member.http_port) for member in members}
            known_members.save(self._config, self._config.scratch_path, members)
        names = {one.id: str(one.name) for one in membership.members}
        self._wanted_id = next((one for one, name in names.items() if self._wanted in (name, str(one))), None)
        self._preferred = self._wanted_address() or self._preferred
        return [*names.values()]

    def backup(self, node_id: int | None) -> HTTPResponse:
        """Start a backup, if possible on the wanted member, or else on the node `node_id`. Only backups of one node
        have files in common.
        """
        chosen = [self._members[one] for one in dict.fromkeys((self._wanted_id, node_id)) if one in self._members]
        with contextlib.suppress(VaultError):
            return Failover(chosen).call(lambda address: self._admin([address], _TIMEOUTS_S[-1]).backup())
        return self._admin(self._addresses(), _TIMEOUTS_S[-1]).backup()

    def state_hash(self) -> StateHash:
        """Return the state hash of the node that the log is being read from."""
        address = self._addresses()[0]
        found = self._admin([address], _DIGEST_TIMEOUT_S).digest()
        return StateHash(found["applied_index"], found["revision"], found["digest"], hosts.with_port(*address))

    def _fetch_members(self) -> Members:
        def ask_remembered(address: Address) -> Members:
            found = Members.from_json(self._admin([address], _REPORT_TIMEOUT_S).members())
            if remembered[address] not in member_addresses(found):
                raise Unavailable(f"{hosts.with_port(*address)} now belongs to another node")
            return found

        try:
            return Members.from_json(self._admin(self._addresses(), _REPORT_TIMEOUT_S).members())
        except Unavailable as error:
            remembered, first = self._remembered(), error
        return Failover([*remembered]).call(ask_remembered, give_up=lambda _: first)

    def _remembered(self) -> dict[Address, NodeAddress]:
        """Return the members that are known only from an earlier run, or from a node on this machine."""
        members = known_members.load(self._config, self._config.scratch_path).members
        return {address: one for one in members if (address := (one.host, one.http_port)) not in self._addresses()}

    def _request(self, method: str, path: str) -> Response:
        def try_all(timeout_s: float) -> Response:
            send = partial(self._send, method, path, timeout_s)
            return Failover(self._addresses()).call(send, _may_retry, give_up=_request_error)

        with contextlib.suppress(Unavailable, Compacted):  # A slow node may still have the entries.
            return try_all(_TIMEOUTS_S[0])
        return try_all(_TIMEOUTS_S[1])

    def _send(self, method: str, path: str, timeout_s: float, address: Address) -> Response:
        client = self._client(address, timeout_s)
        response = client.request(method, path)
        if response.status == 200:
            self._prefer(address)
            return response
        if isinstance(error := response.error(), NotFound):
            raise Unavailable(f"{client.address} runs a release that does not support archiving; upgrade that node")
        if not _may_retry(error):
            self._token = tokens.find(self._token_file)  # it may have been replaced
        raise error

    def _prefer(self, address: Address) -> None:
        is_diverted = self._wanted is not None and address != self._wanted_address()
        if is_diverted and not self._is_diverted:
            logger("archiver").warning("reading from another node", wanted=self._wanted, node=hosts.with_port(*address))
        self._preferred, self._is_diverted = address, is_diverted

    def _wanted_address(self) -> Address | None:
        return None if self._wanted_id is None else self._members.get(self._wanted_id)

    def _addresses(self) -> list[Address]:
        """Return the addresses of the members and of the configured nodes, the one that answered last first."""
        addresses = dict.fromkeys((*self._members.values(), *self._configured.values()))
        return sorted(addresses, key=lambda address: address != self._preferred)

    def _client(self, address: Address, timeout_s: float) -> NodeHttpClient:
        if (client := self._clients.get((address, timeout_s))) is None:
            client = NodeHttpClient(*address, timeout_s=timeout_s, trust=self._trust)
            self._clients[address, timeout_s] = client
        client.token = self._token
        return client

    def _admin(self, addresses: Sequence[Address], timeout_s: float) -> ClusterAdmin:
        return ClusterAdmin(addresses, timeout_s=timeout_s, trust=self._trust, token=self._token)


def _may_retry(error: VaultError) -> bool:
    return not isinstance(error, Unauthorized | Forbidden | ConfigInvalid)


def _request_error(failures: Sequence[VaultError]) -> VaultError:
    compacted = [error for error in failures if isinstance(error, Compacted)]
    return compacted[0] if compacted else Unavailable(f"no node is responding: {summary(failures)}")
