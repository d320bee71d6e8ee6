"""The command that checks a machine before it serves: doctor."""

from __future__ import annotations

import json
import sys

import click

from vaultdb.cli import values
from vaultdb.cli.options import ClusterOptions, cluster_options, find_node
from vaultdb.cluster import doctor
from vaultdb.cluster.doctor import Check, Verdict
from vaultdb.errors import ConfigInvalid


@click.command("doctor")
@cluster_options
@click.argument("name", metavar="[NODE]", required=False)
@click.option("--json", "as_json", is_flag=True, help="Machine-readable.")
def examine(options: ClusterOptions, name: str | None, as_json: bool) -> None:
    """Check whether this machine has what its nodes need.

    Without NODE, this concerns all nodes that have their data or their address here. They may be running. If there is
    an error, the exit status is 1; warnings do not change it.
    """
    checks = _checks(options, name)
    if as_json:
        rows = [check._asdict() | {"command": check.command or None, "host": check.host or None} for check in checks]
        click.echo(json.dumps({"checks": rows}, indent=2))
    else:
        for check in checks:
            place = f"On {check.host}, run" if check.host else "Run"
            cure = f". {place}: {check.command}" if check.command and check.verdict is not Verdict.OK else ""
            click.echo(values.text_of(f"{check.verdict:<8} {check.name:<14} {check.text}{cure}".encode()))
    sys.exit(1 if any(check.verdict is Verdict.ERROR for check in checks) else 0)


def _checks(options: ClusterOptions, name: str | None) -> list[Check]:
    try:
        config = options.here().config
    except ConfigInvalid as error:
        return [Check("configuration", Verdict.ERROR, str(error))]
    chosen = doctor.nodes_here(config) if name is None else [find_node(config, name)]
    if not chosen:
        sentence = "no node of the configuration has an address of this machine; pass the name of the one for it"
        return [Check("configuration", Verdict.ERROR, sentence)]
    return list(doctor.examine(config, options.observer(config), chosen))


COMMANDS = (examine,)
