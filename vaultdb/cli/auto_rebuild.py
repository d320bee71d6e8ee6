"""The entry points of the processes that the supervisor starts to rebuild its node automatically. Like `vaultdb
rebuild`, they send admin requests over HTTP with this machine's token.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from vaultdb.cli.admin_client import admin_of, drop_spent_token, http_addresses
from vaultdb.client.admin import ClusterAdmin
from vaultdb.cluster import discovery
from vaultdb.config import NodeConfig
from vaultdb.errors import ExitCode, NotRebuilt, VaultError
from vaultdb.maintenance import auto_rebuild
from vaultdb.runtime import logs
from vaultdb.runtime.supervisor_link import SupervisorLink
from vaultdb.supervisor.slot import ProcessMain


def _entry_point(steps: Callable[[NodeConfig, ClusterAdmin, Callable[[str], None]], None]) -> ProcessMain:
    def main(node: NodeConfig, supervision: SupervisorLink) -> int:
        supervision.heartbeat()
        log = logs.logger("rebuild")
        try:
            drop_spent_token(node.config, http_addresses(node.config))
            found, addresses = discovery.endpoints(node.config)
            admin = admin_of(found, addresses)
        except VaultError as error:
            raise NotRebuilt(str(error)) from error
        steps(node, admin, log.info)
        return ExitCode.CLEAN

    return main


REBUILD_ENTRY_POINTS: Mapping[str, ProcessMain] = {
    "replace": _entry_point(auto_rebuild.replace),
    "rejoin": _entry_point(auto_rebuild.rejoin),
}
