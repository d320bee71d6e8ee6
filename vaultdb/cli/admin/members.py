"""The commands that show and change the cluster's membership, leader and format versions."""

from __future__ import annotations

import json
from typing import Any

import click
from rich.console import Console

from vaultdb.cli.console import DescribedGroup
from vaultdb.cli.options import ClusterOptions, cluster_options, find_node
from vaultdb.client.admin import Document
from vaultdb.cluster import expansion, tables
from vaultdb.config import with_nodes
from vaultdb.errors import Unavailable


def find_member(document: Document, wanted: str) -> dict[str, Any]:
    """Find a member by name or id in the cluster's member list, which also has nodes that are not in the configuration.
    Raises Unavailable.
    """
    for row in document["members"]:
        if wanted in (row["name"], str(row["id"])):
            return dict(row)
    existing = ", ".join(str(row["name"] or row["id"]) for row in document["members"])
    raise Unavailable(f"there is no member {wanted!r}; the members are {existing}")


@click.command()
@cluster_options
@click.option("--json", "as_json", is_flag=True, help="Machine-readable.")
@click.option("--stale", is_flag=True, help="Show one node's view of the membership, even without a leader.")
def members(options: ClusterOptions, as_json: bool, stale: bool) -> None:
    """List the members of the cluster. This includes nodes that joined and are not in the configuration."""
    _, admin = options.connect()
    document = admin.members(stale=stale)
    if as_json:
        click.echo(json.dumps(document, indent=2))
        return
    Console().print(tables.members(document))
    state = "joint, a change is in progress" if document["joint"] else "committed"
    state = state if document["committed"] else "not committed yet"
    click.echo(f"term {document['term']}; this membership (log index {document['index']}) is {state}")


@click.command()
@cluster_options
@click.argument("name", metavar="NODE")
def add(options: ClusterOptions, name: str) -> None:
    """Add a configured node to the cluster. It must be running, without data."""
    configuration, admin = options.connect()
    # A running launcher knows only the nodes that the file had when it started.
    known = {address.id for address in configuration.nodes}
    new = [one for one in options.load()[0].nodes if name in (one.name, str(one.id)) and one.id not in known]
    configuration = with_nodes(configuration, [*configuration.nodes, *new], "the configuration")
    expansion.add_node(configuration, find_node(configuration, name).name, admin, click.echo)


@click.command()
@cluster_options
@click.argument("name", metavar="NODE")
def promote(options: ClusterOptions, name: str) -> None:
    """Promote a caught-up learner to a voter."""
    _, admin = options.connect()
    member = find_member(admin.members(), name)
    admin.change({"change": "promote", "id": member["id"]})
    click.echo(f"{member['name']} is now a voter.")


@click.command()
@cluster_options
@click.argument("name", metavar="NODE")
def remove(options: ClusterOptions, name: str) -> None:
    """Remove a node from the cluster. This does not stop its process."""
    _, admin = options.connect()
    member = find_member(admin.members(), name)
    admin.change({"change": "remove", "id": member["id"]})
    click.echo(f"{member['name']} is no longer a member.")


@click.command()
@cluster_options
@click.argument("name", metavar="[NODE]", required=False)
def transfer(options: ClusterOptions, name: str | None) -> None:
    """Transfer leadership to NODE, or to the most suitable voter."""
    _, admin = options.connect()
    existing = admin.members()
    done = admin.transfer(None if name is None else find_member(existing, name)["id"])
    click.echo(f"{find_member(existing, str(done['leader']))['name']} is now the leader, in term {done['term']}.")


@click.group("cluster", cls=DescribedGroup)
def cluster_tools() -> None:
    """Show or upgrade the cluster's format versions."""


@cluster_tools.command("version")
@cluster_options
@click.option("--json", "as_json", is_flag=True, help="Machine-readable.")
def show_version(options: ClusterOptions, as_json: bool) -> None:
    """Show the format versions in use, the versions each member supports, and anything blocking an upgrade."""
    document = options.connect()[1].version()
    if as_json:
        click.echo(json.dumps(document, indent=2))
        return
    Console().print(tables.versions(document))
    for obstacle in document["obstacles"]:
        click.echo(f"Cannot switch to newer formats yet: {obstacle}.")
    if document["newest"] != document["in_use"] and not document["obstacles"]:
        click.echo(
            "All members support newer formats. `vaultdb cluster upgrade` switches to them; this cannot be undone."
        )


@cluster_tools.command("upgrade")
@cluster_options
def upgrade(
    options: ClusterOptions,
) -> None:
    """Switch to the newest formats, once all nodes run the new release. This cannot be undone."""
    in_use = options.connect()[1].upgrade()["in_use"]
    click.echo(f"Formats in use: {', '.join(f'{name} {version}' for name, version in in_use.items())}.")


COMMANDS = (members, add, promote, remove, transfer, cluster_tools)
