"""A simple blocking client for commands that query or change the members of a cluster, over HTTP.

The nodes are asked one after the other until one answers. A change is only sent to the next node if the previous one
cannot have carried it out.
"""

from __future__ import annotations

import http.client
import json
from collections.abc import Sequence
from typing import Any
from urllib.parse import quote, urlsplit

from vaultdb import limits
from vaultdb.errors import (
    REJECTIONS,
    ConfigInvalid,
    Forbidden,
    NotFound,
    Rejected,
    Unauthorized,
    Unavailable,
    Unknown,
    VaultError,
)
from vaultdb.net import hosts, tls, tokens
from vaultdb.net.tls import Trust

Document = dict[str, Any]

_BACKUP_RESPONSE_TIMEOUT_S = 630.0
"""A node answers once it has a checkpoint, for which it allows ten minutes."""
_BACKUP_READ_TIMEOUT_S = 60.0
_VERSION_PATH = "/cluster/version"
_TOKENS_PATH = "/auth/tokens"
_ROLES_PATH = "/auth/roles"


class ClusterAdmin:
    """Every method raises Unavailable if no node answers, a Rejected with the cluster's reason if it refuses, and
    Unknown for a change that may have happened.
    """

    def __init__(
        self, addresses: Sequence[tuple[str, int]], *, timeout_s: float, trust: Trust | None = None, token: str = ""
    ) -> None:
        """`addresses` are the hosts and HTTP ports of nodes. `timeout_s` applies to each node, and should be longer
        than a node needs itself. `trust` is None if the nodes do not speak TLS.
        """
        self._trust = trust
        self._headers = {"Connection": "close", **tokens.headers(tokens.checked(token))}
        self._addresses = addresses
        self._timeout_s = timeout_s

    def members(self, *, stale: bool = False) -> Document:
        """The members as the leader knows them or, with `stale`, as the node that answers does."""
        return self._request_any("GET", f"/cluster/members{'?consistency=stale' if stale else ''}")

    def change(self, *changes: Document) -> Document:
        """Make all changes in one step, and return the members afterwards."""
        return self._request_any("POST", "/cluster/members", {"changes": list(changes)})

    def transfer(self, member: int | None) -> Document:
        """Transfer the leadership to `member`, or to the most suitable one. Returns {"leader": id, "term": term}."""
        return self._request_any("POST", "/cluster/leader", {} if member is None else {"id": member})

    def version(self) -> Document:
        """The versions of the formats that nodes share: those in use, and those that each member understands."""
        return self._request_any("GET", _VERSION_PATH)

    def upgrade(self) -> Document:
        """Switch to the newest versions that all members understand, and return the same as `version`. This cannot be
        undone.
        """
        return self._request_any("POST", _VERSION_PATH, {})

    def set_log_level(self, level: str) -> Document:
        """Change what the node that answers logs. Returns {"level": level, "configured": level}."""
        return self._request_any("PUT", "/log-level", {"level": level})

    def digest(self) -> Document:
        """The digest of the data on the node that answers, with the index and revision up to which it has applied."""
        return self._request_any("GET", "/digest")

    def tokens(self) -> Document:
        """The tokens of the cluster, without their text."""
        return self._request_any("GET", _TOKENS_PATH)

    def create_token(self, wanted: Document) -> Document:
        """Create a token. Its text is in "token", and cannot be retrieved later."""
        return self._request_any("POST", _TOKENS_PATH, wanted)

    def revoke_token(self, name: str) -> Document:
        return self._request_any("DELETE", f"{_TOKENS_PATH}/{quote(name, safe='')}")

    def roles(self) -> Document:
        """The roles of the cluster."""
        return self._request_any("GET", _ROLES_PATH)

    def set_role(self, name: str, rights: Document) -> Document:
        """Set the rights of a role. They apply to all its tokens from the revision in the answer on."""
        return self._request_any("PUT", f"{_ROLES_PATH}/{quote(name, safe='')}", rights)

    def delete_role(self, name: str) -> Document:
        return self._request_any("DELETE", f"{_ROLES_PATH}/{quote(name, safe='')}")

    def backup(self) -> http.client.HTTPResponse:
        """Begin a backup, from the first node that can serve reads, preferably a follower that has caught up. The
        response is a tar of `length` bytes, to be read and closed. Reading raises OSError, or ends early, if the
        connection breaks.
        """
        failures: list[VaultError] = []
        for host, port in self._followers_first():
            try:
                self._request(host, port, "GET", "/health/ready", None)
                return self._begin_backup(host, port)
            except (Rejected, Unknown) as error:
                failures.append(error)
        refusals = [error for error in failures if isinstance(error, Unauthorized | Forbidden)]
        if refusals or len(failures) == 1:  # other nodes would refuse that token too
            raise (refusals or failures)[0]
        raise Unavailable("no node makes a backup now: " + "; ".join(map(str, failures)))

    def backup_here(self) -> http.client.HTTPResponse:
        """Begin a backup of what a single node has applied, without asking a leader. This object must have been made
        for that node only.
        """
        [(host, port)] = self._addresses
        return self._begin_backup(host, port, "?consistency=stale")

    def _followers_first(self) -> Sequence[tuple[str, int]]:
        """The followers that have caught up, then the leader, which is busy enough, then the other nodes."""
        if len(self._addresses) == 1:
            return self._addresses
        try:
            document = self.members()
        except VaultError:  # each node is asked later whether it serves
            return self._addresses
        order = {
            (row["host"], row["http_port"]): 1 if row["id"] == document["leader"] else 0
            for row in document["members"]
            if row["id"] == document["leader"] or (row["connected"] and row["caught_up"])
        }
        return sorted(self._addresses, key=lambda address: order.get(address, 2))

    def _begin_backup(self, host: str, port: int, query: str = "") -> http.client.HTTPResponse:
        connection = tls.connection(host, port, self._trust, _BACKUP_RESPONSE_TIMEOUT_S)
        try:
            connection.connect()
            socket = connection.sock
            connection.request("POST", f"/cluster/backup{query}", headers=self._headers)
            response = connection.getresponse()
            socket.settimeout(_BACKUP_READ_TIMEOUT_S)
            if response.status == 200 and response.length is not None:
                return response
            problem = json.loads(response.read(limits.MIB))
        except (OSError, http.client.HTTPException, ValueError) as error:
            raise NotReached(f"{hosts.with_port(host, port)} did not begin a backup: {error}") from error
        finally:
            connection.close()  # a returned response keeps the socket
        raise error_of(response.status, problem if isinstance(problem, dict) else {})

    def _request_any(self, method: str, path: str, body: Document | None = None) -> Document:
        failures: list[Unavailable] = []
        for host, port in self._addresses:
            try:
                return self._request(host, port, method, path, body)
            except Unavailable as error:
                failures.append(error)
            except NotFound:
                if path != _VERSION_PATH:
                    raise
                failures.append(NotReached(f"{hosts.with_port(host, port)} runs a release that cannot tell"))
        # Prefer the last node that answered, which has waited for a leader, to those that could not be reached.
        answered = [error for error in failures if not isinstance(error, NotReached)]
        if answered:
            raise answered[-1]
        by_reason: dict[str, list[str]] = {}
        for failure in failures:
            address, _, why = str(failure).partition(" ")
            by_reason.setdefault(why, []).append(address)
        raise Unavailable(
            "no node answers: " + "; ".join(f"{', '.join(those)} {why}" for why, those in by_reason.items())
        )

    def _request(self, host: str, port: int, method: str, path: str, body: Document | None) -> Document:
        address = hosts.with_port(host, port)
        connection = tls.connection(host, port, self._trust, self._timeout_s)
        try:
            try:
                connection.connect()
            except OSError as error:
                raise NotReached(f"{address} cannot be reached: {tls.reason(error)}") from error
            sent = None if body is None else json.dumps(body).encode()
            try:
                connection.request(method, path, sent, self._headers)
                response = connection.getresponse()
                answer = json.loads(response.read(limits.MESSAGE_BYTES_MAX))
            except (OSError, http.client.HTTPException, ValueError) as error:
                message = f"{address} did not answer: {error}"
                raise Unknown(message) if method != "GET" else NotReached(message) from error
        finally:
            connection.close()
        if not isinstance(answer, dict) or (300 <= response.status < 500 and "outcome" not in answer):
            raise NotReached(f"{address} is not a node of VaultDB: HTTP status {response.status}")
        if response.status not in (200, 201):
            raise error_of(response.status, answer)
        return answer


class NotReached(Unavailable):
    """This node did not answer. Another one may."""


def address_of(url: str) -> tuple[str, int]:
    """The host and port of a URL such as http://host:port or https://host:port. Raises ConfigInvalid."""
    shown = "a URL with a user name or password" if "@" in url else repr(url)
    invalid = ConfigInvalid("the URL of a node", [f"{shown} is not of the form http://host:port"])
    try:
        parts = urlsplit(url if "//" in url else f"http://{url}")
        host, port = parts.hostname, parts.port
    except ValueError as error:
        if "@" in url:  # The message of the error may quote the password.
            raise invalid from None
        why = "an IPv6 address stands in brackets, http://[::1]:11000" if url.count(":") > 2 else error
        raise ConfigInvalid("the URL of a node", [f"{url!r}: {why}"]) from error
    if parts.scheme not in ("http", "https") or not host or port is None or parts.path not in ("", "/") or parts.query:
        raise invalid
    return host, port


def error_of(status: int, problem: Document) -> VaultError:
    """The error that the node answered with."""
    message = str(problem.get("detail") or f"HTTP status {status}")
    if problem.get("outcome") != "rejected":
        return Unknown(message)
    code = str(problem.get("code"))
    return REJECTIONS.get(code, Rejected)(message)
