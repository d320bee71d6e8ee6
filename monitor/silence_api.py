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
from collections.abc import Mapping
from typing import Any

from flask import Blueprint, request

from monitor import limits
from monitor.collector import Collector
from monitor.login_api import session_id
from monitor.logins import LoginSessions
from monitor.request_checks import json_object, require_same_site
from monitor.silences import Silence, Silences
from monitor.store import MonitorStore
from vaultdb.errors import BadRequest, Forbidden, NotFound, Unauthorized, Unavailable
from vaultdb.health.no_answer import NoAnswer
from vaultdb.health.status_client import StatusClient
from vaultdb.net import tokens
from vaultdb.net.tls import trust_of
from vaultdb.runtime.clock import wall_ms


def create_blueprint(api: SilenceApi) -> Blueprint:
    blueprint = Blueprint("silences", __name__, url_prefix="/api")
    blueprint.add_url_rule("/silences", view_func=api.show)
    blueprint.add_url_rule("/silences", view_func=api.change, methods=["POST", "DELETE"])
    return blueprint


class SilenceApi:
    def __init__(
        self, silences: Silences, collector: Collector, store: MonitorStore, logins: LoginSessions | None = None
    ) -> None:
        self._logins = logins
        self._silences = silences
        self._collector = collector
        self._store = store

    async def show(self) -> dict[str, Any]:
        await self._authenticate("metrics")
        return self._document()

    async def change(self) -> dict[str, Any]:
        token_name = await self._authenticate("members")
        if "Origin" in request.headers or "Sec-Fetch-Site" in request.headers:
            require_same_site(self._collector.config)
        self._change(request.method, json_object(), token_name)
        await asyncio.to_thread(self._store.save)
        return self._document()

    def _document(self) -> dict[str, Any]:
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
            raise BadRequest('the field "node" is required; set it to a node name, or to null for all alerts')
        if method == "DELETE":
            silenced = [silence.node for silence in self._silences.current]  # the node may have been removed since
            node = str(wanted["node"]) if wanted["node"] in silenced else self._node_name(wanted["node"])
            if not self._silences.end(node):
                raise NotFound(f"there is no active alert silence for {node or 'the whole cluster'}")
            return
        node = self._node_name(wanted["node"])
        duration_ms, reason = wanted.get("duration_ms"), wanted.get("reason") or ""
        if type(duration_ms) is not int or not limits.SILENCE_MS_MIN <= duration_ms <= limits.SILENCE_MS_MAX:
            raise BadRequest("the duration of a silence must be between 1 minute and 7 days")
        if not isinstance(reason, str) or not reason.isprintable():
            raise BadRequest("the reason must be a single line of text")
        if len(reason) > limits.REASON_CHARACTERS_MAX:
            raise BadRequest(f"the reason has {len(reason)} characters; the limit is {limits.REASON_CHARACTERS_MAX}")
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
        raise NotFound(f"there is no node {str(wanted)[:40]!r}; the nodes are {', '.join(names)}")

    async def _authenticate(self, right: str) -> str:
        """Check that the request's token has `right`, and return the token's name, or "" if the cluster requires no
        tokens.

        The root token also works while the cluster is down.
        """
        security = self._collector.config.security
        if not security.tokens:
            return ""
        kind, _, token = request.headers.get("Authorization", "").partition(" ")
        is_bearer = kind.lower() == "bearer"  # behind an authenticating proxy, browsers send another scheme
        if not is_bearer and request.cookies and self._logins is not None:
            token = await self._logins.check(session_id())
        elif not (is_bearer and token.strip() and token.isascii() and token.isprintable()):
            # Without a token, the nodes would grant the rights of the monitor's own client certificate.
            raise Unauthorized("a token is required; log in, or send it in the header Authorization: Bearer TOKEN")
        if tokens.digest_of(token) == security.root_token_sha256:
            return "root"
        for view in self._collector.nodes:
            client = StatusClient(view.address, limits.POLL_TIMEOUT_MS_MAX, trust_of(security), token=token)
            try:
                found = await client.token_info()
            except NoAnswer as error:
                if error.rejects_token:
                    raise Unauthorized("the nodes rejected this token; use a valid one") from error
                continue
            finally:
                client.close()
            if right not in found.get("may", ()):
                outage = "" if self._collector.leader else "; without a leader, only the root token keeps that right"
                raise Forbidden(f'this token lacks the "{right}" right{outage}')
            return str(found.get("name"))
        raise Unavailable(
            "cannot verify the token because no node is responding; try again, or use the root token (by default in"
            " the file keys/token)"
        )
