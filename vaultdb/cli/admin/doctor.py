"""The command `doctor`, which checks whether a machine is fit to run nodes."""

from __future__ import annotations

import json
import sys

import click

from vaultdb.cli import output
from vaultdb.cli.options import ClusterOptions, cluster_options, find_node
from vaultdb.cluster import doctor
from vaultdb.cluster.doctor import CheckLevel, DoctorCheck
from vaultdb.errors import ConfigInvalid


@click.command("doctor")
@cluster_options
@click.argument("name", metavar="[NODE]", required=False)
@click.option("--json", "as_json", is_flag=True, help="Machine-readable.")
def examine(options: ClusterOptions, name: str | None, as_json: bool) -> None:
    """Check that this machine meets the requirements for its nodes.

    Without NODE, this checks all nodes whose data or address is on this machine. They may be running. If there is
    an error, the exit status is 1; warnings do not change it.

    The command checks the configuration and environment variables, whether the nodes are secured, and their keys and
    certificates. For the disk, it checks the free space, the sync latency, access to backup.target_dir, and whether the
    directory holds another node's data or an unfinished restore. For the machine, it checks the ports, the open file
    limit, whether the caches fit in memory, and whether local reads are available on this processor. It also
    compares the clock and release with those of the other nodes. The thresholds are the same as for `vaultdb health`.
    """
    checks = _checks(options, name)
    if as_json:
        rows = [check._asdict() | {"command": check.command or None, "host": check.host or None} for check in checks]
        click.echo(json.dumps({"checks": rows}, indent=2))
    else:
        for check in checks:
            place = f"On {check.host}, run" if check.host else "Run"
            advice = f". {place}: {check.command}" if check.command and check.verdict is not CheckLevel.OK else ""
            click.echo(output.printable(f"{check.verdict:<8} {check.name:<14} {check.text}{advice}".encode()))
    sys.exit(1 if any(check.verdict is CheckLevel.ERROR for check in checks) else 0)


def _checks(options: ClusterOptions, name: str | None) -> list[DoctorCheck]:
    try:
        config = options.local_cluster().config
    except ConfigInvalid as error:
        return [DoctorCheck("configuration", CheckLevel.ERROR, str(error))]
    chosen = doctor.local_nodes(config) if name is None else [find_node(config, name)]
    if not chosen:
        message = (
            "no configured node has an address on this machine; specify the node to check, as in `vaultdb doctor NODE`"
        )
        return [DoctorCheck("configuration", CheckLevel.ERROR, message)]
    return list(doctor.run_checks(config, options.observer(config), chosen))


COMMANDS = (examine,)
