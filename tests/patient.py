"""Clusters with long timeouts, in which a request outlasts a stalled process, a slow disk or an election. Use them for
tests that are not about timeouts.
"""

from __future__ import annotations

from typing import Any

from bench.harness.cluster import HttpReply, LocalCluster
from bench.harness.nodes import StandaloneCluster
from tests.processes import PATIENCE_S

PATIENT_SETTINGS = {
    "api.leader_wait_ms": "60000",
    "api.request_timeout_ms": "90000",
    "log.stall_timeout_ms": "90000",
    "supervisor.silence_timeout_ms": "90000",
}
"""All releases support these settings."""


class PatientCluster(LocalCluster):
    def __init__(self, nodes: int, *, settings: dict[str, str] | None = None, **options: Any) -> None:
        super().__init__(nodes, settings=PATIENT_SETTINGS | (settings or {}), **options)

    def request(self, *arguments: Any, timeout_s: float = PATIENCE_S, **options: Any) -> HttpReply:
        return super().request(*arguments, timeout_s=timeout_s, **options)


class PatientNodes(PatientCluster, StandaloneCluster):
    """A PatientCluster whose nodes run without a launcher."""
