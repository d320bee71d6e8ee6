"""Defines the error for a node that gave no status."""

from __future__ import annotations

from typing import Any

from vaultdb.config import NodeAddress
from vaultdb.errors import Unavailable
from vaultdb.health.node_status import parse_process
from vaultdb.health.observations import NodeObservation


class NoAnswer(Unavailable):
    """A request to a node failed, or the node answered it with an error."""

    def __init__(
        self,
        reason: str,
        *,
        refused: bool = False,
        certificate_error: str = "",
        is_client_certificate: bool = False,
        status: int = 0,
        problem: dict[str, Any] | None = None,
        is_from_extension: bool = False,
    ) -> None:
        super().__init__(reason)
        self.refused = refused
        """True if nothing listens at the node's address. Otherwise the node may only be slow."""
        self.certificate_error = certificate_error
        """The reason why a TLS certificate was rejected, or empty if none was."""
        self._is_client_certificate = is_client_certificate
        self.status = status
        """The HTTP status of the node's error response, or 0 if there was none."""
        self._is_from_extension = is_from_extension
        """Whether an extension's hook sent the response, whose status then says nothing about the token."""
        self._problem = problem or {}
        """The JSON body of the error response. A node without data cannot check tokens and so refuses /status, but
        explains its state in the fields `lost_data`, `awaits_cluster` and `rebuild`.
        """

    @property
    def rejects_token(self) -> bool:
        """Whether the token is invalid or lacks a right. After many failures, a node answers 429 instead of 401."""
        if self._is_from_extension:
            return False
        return self.status in (401, 403) or (self.status == 429 and "limit" not in self._problem)

    @property
    def processes(self) -> list[dict[str, Any]]:
        """A list with the process that rebuilds the node's data, in the format of /status, if the error response
        mentions a rebuild. Otherwise the list is empty.
        """
        reason = self._problem.get("rebuild")
        return [{"name": "rebuild", "last_words": reason}] if isinstance(reason, str) else []

    def observation(self, address: NodeAddress) -> NodeObservation:
        """Describe the node at `address`, given that its /status failed with this error."""
        is_over_limit = self.status == 429 and "limit" in self._problem and not self._is_from_extension
        return NodeObservation(
            address=address,
            error=str(self),
            is_down=self.refused,
            refuses_status=self.status != 0,
            rejects_token=self.rejects_token or is_over_limit,
            is_over_limit=is_over_limit,
            is_intercepted=self._is_from_extension,
            certificate_error=self.certificate_error,
            is_client_certificate=self._is_client_certificate,
            processes=tuple(map(parse_process, self.processes)),
            has_lost_data=self._problem.get("lost_data") is True,
            awaits_cluster=self._problem.get("awaits_cluster") is True,
        )
