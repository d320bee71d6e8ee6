"""The command line with longer timeouts for fake nodes: `python -m tests.monitor.patient_cli ARGUMENTS...`."""

from __future__ import annotations

from typing import Any

from monitor import server
from tests.processes import PATIENCE_S
from vaultdb.cli import main
from vaultdb.cli.admin import monitor_admin
from vaultdb.config import NodeAddress
from vaultdb.health.status_client import StatusClient


def wait_for_slow_nodes() -> None:
    """Make the monitor in this process wait for every poll.

    Fake nodes are threads of the test's process, so a pause of that process would look like the loss of the cluster.
    """

    def client(address: NodeAddress, _timeout_ms: int, *others: Any, **options: Any) -> StatusClient:
        return StatusClient(address, int(PATIENCE_S * 1000), *others, **options)

    server.StatusClient = client  # type: ignore[attr-defined, assignment]


if __name__ == "__main__":
    wait_for_slow_nodes()
    monitor_admin._SHORT_TIMEOUT_S = PATIENCE_S
    main()
