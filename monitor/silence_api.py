"""The monitor's /api/silences endpoint, which `vaultdb silence` and the page use:

    GET                                         lists the silences
    POST {"node", "duration_ms", "reason"}      starts one; `node` is null to silence all alerts
    DELETE {"node"}                             ends one

All three return {cluster, silences, unsaved}. `unsaved` is the reason why silences would not survive a restart of the
monitor, or null. If the cluster requires tokens, changes need the right "members", and GET needs "metrics". The
page uses the token of its login.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable, Mapping
from typing import Any

from monitor import limits, same_site
from monitor.collector import Collector
from monitor.logins import LoginSessions
from monitor.silences import Silence, Silences
from monitor.store import MonitorStore
from vaultdb.errors import BadRequest, Forbidden, NotFound, Unauthorized, Unavailable
from vaultdb.health.no_answer import NoAnswer
from vaultdb.health.status_client import StatusClient
from vaultdb.net import tokens
from vaultdb.net.tls import trust_of
from vaultdb.runtime.clock import wall_ms

METHODS = ("GET", "POST", "DELETE")


class SilenceApi:
    def __init__(
        self, silences: Silences, collector: Collector, store: MonitorStore, logins: LoginSessions | None = None
    ) -> None:
        self._logins = logins
        self._silences = silences
        self._collector = collector
        self._store = store

    async def handle(
        self, method: str, headers: Mapping[bytes, bytes], body: Callable[[], Awaitable[bytes]]
    ) -> dict[str, Any]:
        """Authenticate and execute one request, and return the response body. Raises Rejected."""
        is_change = method != "GET"
        token_name = await self._authenticate(headers, "members" if is_change else "metrics")
        if is_change:
            if b"origin" in headers or b"sec-fetch-site" in headers:
                same_site.check(self._collector.config, headers)
            if headers.get(b"content-type") != b"application/json":
                raise BadRequest("send application/json, which pages of other sites cannot do")
            self._change(method, _object(await body()), token_name)
            await asyncio.to_thread(self._store.save)
        return {
            "cluster": self._collector.config.cluster.name,
            "silences": self.records(),
            "unsaved": self._store.fault or None,
        }

    def records(self) -> list[dict[str, Any]]:
        now_ms = wall_ms()
        return [silence.to_json(now_ms) for silence in self._silences.current]

    def _change(self, method: str, wanted: Mapping[str, Any], token_name: str) -> None:
        if "node" not in wanted:
            raise BadRequest('name the "node", or null for all alerts')
        if method == "DELETE":
            silenced = [silence.node for silence in self._silences.current]  # the node may have been removed since
            node = str(wanted["node"]) if wanted["node"] in silenced else self._node_name(wanted["node"])
            if not self._silences.end(node):
                raise NotFound(f"alerts {f'about {node}' if node else 'of any kind'} are not silenced")
            return
        node = self._node_name(wanted["node"])
        duration_ms, reason = wanted.get("duration_ms"), wanted.get("reason") or ""
        if type(duration_ms) is not int or not limits.SILENCE_MS_MIN <= duration_ms <= limits.SILENCE_MS_MAX:
            raise BadRequest("a silence lasts at least a minute and at most 7 days")
        if not isinstance(reason, str) or not reason.isprintable() or len(reason) > limits.REASON_CHARACTERS_MAX:
            raise BadRequest(f"a reason is one line of at most {limits.REASON_CHARACTERS_MAX} characters")
        now_ms = wall_ms()
        self._silences.begin(Silence(node, now_ms + duration_ms, reason, token_name), now_ms)

    def _node_name(self, wanted: object) -> str:
        """Return the name of the node that `wanted` identifies by name or id. If `wanted` is None, return "", which
        stands for all nodes. Raises NotFound.
        """
        if wanted is None:
            return ""
        names = [view.address.name for view in self._collector.nodes]
        for view in self._collector.nodes:
            if wanted in (view.address.name, str(view.address.id)):
                return view.address.name
        raise NotFound(f"there is no node {str(wanted)[:40]!r}; the cluster has {', '.join(names)}")

    async def _authenticate(self, headers: Mapping[bytes, bytes], right: str) -> str:
        """Check that the request's token has `right`, and return the token's name, or "" if the cluster requires no
        tokens.

        The root token also works while the cluster is down.
        """
        security = self._collector.config.security
        if not security.tokens:
            return ""
        kind, _, token = headers.get(b"authorization", b"").decode("latin-1").partition(" ")
        is_bearer = kind.lower() == "bearer"  # behind an authenticating proxy, browsers send another scheme
        if not is_bearer and b"cookie" in headers and self._logins is not None:
            token = await self._logins.check(headers[b"cookie"])
        elif not (is_bearer and token.strip() and token.isascii() and token.isprintable()):
            # Without a token, the nodes would grant the rights of the monitor's own client certificate.
            raise Unauthorized("show a token")
        if tokens.digest_of(token) == security.root_token_sha256:
            return "root"
        for view in self._collector.nodes:
            client = StatusClient(view.address, limits.POLL_TIMEOUT_MS_MAX, trust_of(security), token=token)
            try:
                found = await client.token_info()
            except NoAnswer as error:
                if error.rejects_token:
                    raise Unauthorized("the nodes reject this token") from error
                continue
            finally:
                client.close()
            if right not in found.get("may", ()):
                raise Forbidden(f'this token lacks the right "{right}"')
            return str(found.get("name"))
        raise Unavailable(
            "no node answers, so the token cannot be checked; only the first token (keys/token) works now"
        )


def _object(body: bytes) -> dict[str, Any]:
    try:
        found = json.loads(body)
    except ValueError as error:
        raise BadRequest("the request is not JSON") from error
    if not isinstance(found, dict):
        raise BadRequest("the request must be an object")
    return found
