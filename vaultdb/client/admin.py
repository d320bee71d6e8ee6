"""A blocking HTTP client for administration: members, tokens, roles and backups.

The nodes are tried in order until one answers. A change is sent to the next node only if the previous one cannot have
executed it.
"""

from __future__ import annotations

import contextlib
import http.client
import json
from collections.abc import Sequence
from datetime import timedelta
from typing import TYPE_CHECKING, Any
from urllib.parse import quote, urlsplit

from vaultdb.client._core.requests import Duration
from vaultdb.client._failover import Address, Failover, summary
from vaultdb.client._transport.error_decoder import decode_http_error
from vaultdb.errors import ConfigInvalid, Forbidden, NotFound, Unauthorized, Unavailable, Unknown, VaultError
from vaultdb.net import hosts, tokens
from vaultdb.net.tls import Trust
from vaultdb.net.tokens import Token, TokenSource

if TYPE_CHECKING:
    from vaultdb.client.node_http import NodeHttpClient

Document = dict[str, Any]

_BACKUP_RESPONSE_TIMEOUT_S = 630.0
"""How long to wait for the response to a backup request. A node responds once it has made a checkpoint, for which it
allows ten minutes.
"""
_BACKUP_READ_TIMEOUT_S = 60.0
_VERSION_PATH = "/cluster/version"
_TOKENS_PATH = "/auth/tokens"
_ROLES_PATH = "/auth/roles"


class ClusterAdmin:
    """Sends admin requests to a cluster.

    Every method raises Unavailable if no node answers, a subclass of Rejected with the cluster's reason if the request
    is refused, and Unknown if a change may or may not have happened.
    """

    def __init__(
        self,
        addresses: Sequence[tuple[str, int]],
        *,
        timeout_s: Duration,
        trust: Trust | None = None,
        token: Token = "",
    ) -> None:
        """`addresses` are the hosts and HTTP ports of nodes. `timeout_s` applies to each node, and should be longer
        than the node's own request timeout. `trust` is None if the nodes do not use TLS.
        """
        self._trust = trust
        self._token = token if isinstance(token, TokenSource) else tokens.checked(token)
        self._headers = [("Connection", "close")]
        self._addresses = addresses
        self._timeout_s = timeout_s.total_seconds() if isinstance(timeout_s, timedelta) else timeout_s

    def members(self, *, stale: bool = False) -> Document:
        """Return the members as the leader knows them or, with `stale`, as the responding node does."""
        return self._request_any("GET", f"/cluster/members{'?consistency=stale' if stale else ''}")

    def change(self, *changes: Document) -> Document:
        """Make all changes in one step, and return the members afterwards."""
        return self._request_any("POST", "/cluster/members", {"changes": list(changes)})

    def transfer(self, member: int | None) -> Document:
        """Transfer the leadership to `member`. If that is None, the leader chooses its successor. Returns {"leader":
        id, "term": term}.
        """
        return self._request_any("POST", "/cluster/leader", {} if member is None else {"id": member})

    def version(self) -> Document:
        """Return the format versions that are in use, and those that each member supports."""
        return self._request_any("GET", _VERSION_PATH)

    def upgrade(self) -> Document:
        """Switch to the newest versions that all members understand, and return the same as `version`. This cannot be
        undone.
        """
        return self._request_any("POST", _VERSION_PATH, {})

    def set_log_level(self, level: str) -> Document:
        """Set the log level of the responding node. Returns {"level": level, "configured": level}."""
        return self._request_any("PUT", "/log-level", {"level": level})

    def digest(self) -> Document:
        """Return the digest of the responding node's data, with its applied index and revision."""
        return self._request_any("GET", "/digest")

    def disk(self) -> Document:
        """Return the sizes of the responding node's files, and of the parts of its database."""
        return self._request_any("GET", "/disk")

    def compact(self) -> Document:
        """Start to compact the responding node, and return the same as `compaction`."""
        return self._request_any("POST", "/compact")

    def compaction(self) -> Document:
        """Return the state, the progress and the error of the responding node's latest compaction."""
        return self._request_any("GET", "/compact")

    def tokens(self) -> Document:
        """List the cluster's tokens, without their secrets."""
        return self._request_any("GET", _TOKENS_PATH)

    def create_token(self, wanted: Document) -> Document:
        """Create a token. The secret is in the field "token" of the result, and cannot be retrieved later."""
        return self._request_any("POST", _TOKENS_PATH, wanted)

    def revoke_token(self, name: str) -> Document:
        """Revoke a token."""
        return self._request_any("DELETE", f"{_TOKENS_PATH}/{quote(name, safe='')}")

    def limit_token(self, name: str, limits: Document) -> Document:
        """Change a token's usage limits, given as in {"writes": 100}. A value of None removes that limit, and limits
        that are not named stay unchanged.
        """
        return self._request_any("POST", f"{_TOKENS_PATH}/{quote(name, safe='')}/limits", limits)

    def roles(self) -> Document:
        """List the cluster's roles."""
        return self._request_any("GET", _ROLES_PATH)

    def set_role(self, name: str, rights: Document) -> Document:
        """Set the rights of a role. They apply to all tokens with that role, starting at the revision in the
        response.
        """
        return self._request_any("PUT", f"{_ROLES_PATH}/{quote(name, safe='')}", rights)

    def limit_role(self, name: str, limits: Document) -> Document:
        """Change the usage limits that apply to each token with this role. `limits` has the same form as in
        `limit_token`.
        """
        return self._request_any("POST", f"{_ROLES_PATH}/{quote(name, safe='')}/limits", limits)

    def delete_role(self, name: str) -> Document:
        """Delete a role that no token uses."""
        return self._request_any("DELETE", f"{_ROLES_PATH}/{quote(name, safe='')}")

    def backup(self) -> http.client.HTTPResponse:
        """Start a backup on the first node that can serve reads, preferably a follower that has caught up.

        The response is a tar archive of `length` bytes, which the caller must read and close. If the connection breaks,
        reading raises OSError or ends early.
        """

        def begin(address: Address) -> http.client.HTTPResponse:
            self._request(*address, "GET", "/health/ready", None)
            return self._begin_backup(*address)

        return Failover(self._followers_first()).call(begin, give_up=_backup_error)

    def backup_here(self) -> http.client.HTTPResponse:
        """Start a backup of the data that one node has applied, without consulting the leader. This client must have
        been created with the address of that node only.
        """
        [(host, port)] = self._addresses
        return self._begin_backup(host, port, "?consistency=stale")

    def _followers_first(self) -> Sequence[tuple[str, int]]:
        """Return the addresses in order of preference: caught-up followers, then the leader (which is busier), then the
        other nodes.
        """
        if len(self._addresses) == 1:
            return self._addresses
        try:
            document = self.members()
        except VaultError:  # `backup` checks each node anyway
            return self._addresses
        order = {
            (row["host"], row["http_port"]): 1 if row["id"] == document["leader"] else 0
            for row in document["members"]
            if row["id"] == document["leader"] or (row["connected"] and row["caught_up"])
        }
        return sorted(self._addresses, key=lambda address: order.get(address, 2))

    def _node(self, host: str, port: int, timeout_s: float) -> NodeHttpClient:
        from vaultdb.client.node_http import NodeHttpClient  # imported late, to keep this module cheap to import

        return NodeHttpClient(host, port, timeout_s=timeout_s, trust=self._trust, token=self._token)

    def _begin_backup(self, host: str, port: int, query: str = "") -> http.client.HTTPResponse:
        node = self._node(host, port, _BACKUP_RESPONSE_TIMEOUT_S)
        try:
            stream = node.stream("POST", f"/cluster/backup{query}", read_timeout_s=_BACKUP_READ_TIMEOUT_S)
        except VaultError as error:
            if error.is_answer:
                raise
            raise NotReached(str(error)) from error
        if stream.length is None:
            stream.close()
            raise NotReached(f"{node.address} sent a backup without a Content-Length header; bypass any proxy")
        return stream

    def _request_any(self, method: str, path: str, body: Document | None = None) -> Document:
        def send(address: Address) -> Document:
            try:
                return self._request(*address, method, path, body)
            except NotFound as error:
                if path != _VERSION_PATH:
                    raise
                node = hosts.with_port(*address)
                raise NotReached(f"{node} runs a release that does not report its versions") from error

        return Failover(self._addresses).call(send, lambda error: isinstance(error, Unavailable))

    def _request(self, host: str, port: int, method: str, path: str, body: Document | None) -> Document:
        """Send a request to one node. Raises NotReached if it is safe to try another node instead."""
        node = self._node(host, port, self._timeout_s)
        unanswered = NotReached if method == "GET" else Unknown
        try:
            with contextlib.closing(node):
                response = node.request(method, path, b"" if body is None else json.dumps(body).encode(), self._headers)
        except Unavailable as error:
            raise NotReached(str(error)) from error
        except Unknown as error:
            context = "" if str(error).startswith(node.address) else f"{node.address} sent an invalid response: "
            raise unanswered(f"{context}{error}") from error
        document = response.document()
        if document is None:
            raise unanswered(
                f"{node.address} did not return a JSON object (HTTP status {response.status}); is it a VaultDB node?"
            )
        if 300 <= response.status < 500 and "outcome" not in document:
            raise NotReached(
                f"{node.address} responded with HTTP status {response.status}, and does not appear to be a VaultDB node"
            )
        if response.status not in (200, 201):
            raise response.error()
        return document


class NotReached(Unavailable):
    """A node could not be reached or did not respond, so the request can be sent to another one."""


def _backup_error(failures: Sequence[VaultError]) -> VaultError:
    refusals = [error for error in failures if isinstance(error, Unauthorized | Forbidden)]
    if refusals or len(failures) == 1:  # other nodes would refuse that token too
        return (refusals or failures)[0]
    return Unavailable(f"no node could start a backup: {summary(failures)}")


def address_of(url: str) -> tuple[str, int]:
    """Return the host and port of a URL such as http://host:port or https://host:port. Raises ConfigInvalid."""
    shown = "a URL with a user name or password" if "@" in url else repr(url)
    invalid = ConfigInvalid("invalid node URL", [f"{shown} must have the form http://host:port"])
    try:
        parts = urlsplit(url if "//" in url else f"http://{url}")
        host, port = parts.hostname, parts.port
    except ValueError as error:
        if "@" in url:  # The message of the error may quote the password.
            raise invalid from None
        why = ("an IPv6 address must be in brackets, as in http://[::1]:11000") if url.count(":") > 2 else error
        raise ConfigInvalid("invalid node URL", [f"{url!r} ({why})"]) from error
    if parts.scheme not in ("http", "https") or not host or port is None or parts.path not in ("", "/") or parts.query:
        raise invalid
    return host, port


def error_of(status: int, problem: Document) -> VaultError:
    """Return the exception for an error response with this status and JSON body."""
    return decode_http_error(status, {"outcome": "unknown", **problem})
