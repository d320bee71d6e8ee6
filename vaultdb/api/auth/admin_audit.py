"""Writes admin requests to the audit log, with the user who sent them.

Admin requests change members, the leader, formats, tokens, roles or retention, or take a backup. Each one produces one
log event of the component "audit".
"""

from __future__ import annotations

from typing import Self

from vaultdb.api.auth.authorized_node import Principal
from vaultdb.errors import Unknown
from vaultdb.runtime.logs import audit_logger

_REQUEST_CHARACTERS_MAX = 1_000
_REFUSED = "order refused"
_UNKNOWN = "order with unknown outcome"


class AdminAudit:
    """A context manager around one admin request. It logs one event on exit, however the request ended."""

    def __init__(
        self,
        event: str,
        path: bytes,
        request: bytes,
        request_id: bytes,
        principal: Principal | None,
        address: str,
    ) -> None:
        """`event` is the name that the view declares with `audited`. A request that did not succeed is logged as
        _REFUSED or _UNKNOWN instead, with this name in the field `order`.

        `request` is the request's body, or its query string if there is no body. `principal` is the authenticated
        user, or None if the node requires no tokens.
        """
        self._event = event
        self._fields = {
            "identity": None if principal is None else principal.name,
            "address": address,
            "request_id": request_id.decode(),
            "path": path.decode(errors="replace"),
            "asked": request.decode(errors="replace")[:_REQUEST_CHARACTERS_MAX],
        }
        self.status = 0
        """The HTTP status of the response, or 0 if the client did not wait for it."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        if 200 <= self.status < 300:
            audit_logger().info(self._event, status=self.status, **self._fields)
        else:
            event = _UNKNOWN if self.status in (0, 500, Unknown.http_status) else _REFUSED
            audit_logger().info(event, order=self._event, status=self.status, **self._fields)
