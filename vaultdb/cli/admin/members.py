"""The commands that show and change the cluster's membership, leader and format versions."""

from __future__ import annotations

import json
import math
from typing import Any

import click
from rich.console import Console

from vaultdb.cli.console import DescribedGroup, advise, warn
from vaultdb.cli.options import ClusterOptions, cluster_options, find_node
from vaultdb.client.admin import Document
from vaultdb.cluster import expansion, switchover, tables, view
from vaultdb.config import with_nodes
from vaultdb.errors import Unavailable
from vaultdb.health.findings import duration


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
    for field in ("site", "leader_priority"):  # The table has no room for more columns.
        for value in sorted({row[field] for row in document["members"] if row.get(field)}):
            names = ", ".join(row["name"] for row in document["members"] if row[field] == value)
            click.echo(f"{field.replace('_', ' ')} {value}: {names}")
    state = "joint, a change is in progress" if document["joint"] else "committed"
    state = state if document["committed"] else "not committed yet"
    click.echo(f"term {document['term']}; this membership (log index {document['index']}) is {state}")
    _report_pause(document)


def _report_pause(document: Document) -> None:
    if paused_ms := document.get("priority_paused_ms"):
        click.echo(f"Leader priorities are suspended for {duration(math.ceil(paused_ms / 1000))}.")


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
@click.option("--replace", "old", metavar="VOTER", help="Make this voter a learner in the same step.")
def promote(options: ClusterOptions, name: str, old: str | None) -> None:
    """Promote a caught-up learner to a voter."""
    _, admin = options.connect()
    document = admin.members()
    member, demoted = find_member(document, name), [] if old is None else [find_member(document, old)]
    document = admin.change(
        {"change": "promote", "id": member["id"]}, *({"change": "demote", "id": one["id"]} for one in demoted)
    )
    click.echo(f"{member['name']} is now a voter.")
    for one in demoted:
        click.echo(f"{one['name']} is now a learner.")
        if switchover.was_spare(find_member(document, str(one["id"]))):
            admin.change({"change": "spare", "id": one["id"], "spare": True})
            click.echo(f"{one['name']} is a spare again, as its configuration says.")


@click.command()
@cluster_options
@click.argument("name", metavar="NODE")
@click.option("--off", is_flag=True, help="Make it an ordinary learner again.")
def spare(options: ClusterOptions, name: str, off: bool) -> None:
    """Let a learner replace an unreachable voter automatically."""
    _, admin = options.connect()
    member = find_member(admin.members(), name)
    admin.change({"change": "spare", "id": member["id"], "spare": not off})
    click.echo(f"{member['name']} is now {'an ordinary learner' if off else 'a spare'}.")


@click.command("switchover")
@cluster_options
@click.argument("names", metavar="[NODE]...", nargs=-1)
@click.option("--site", "sites", metavar="SITE", multiple=True, help="Choose the members at this site; repeatable.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
def switch_over(options: ClusterOptions, names: tuple[str, ...], sites: tuple[str, ...], yes: bool) -> None:
    """Make exactly the given nodes the voters, without downtime.

    All other members become ordinary learners. With --site, that site's spares remain spares, unless they are needed
    for an odd number of at least three voters. The cluster must have a quorum.
    """
    if not (names or sites):
        raise click.UsageError("Specify the new voters, or their --site.")
    _, admin = options.connect()
    document = admin.members()
    target = switchover.target_of(document, {find_member(document, name)["id"] for name in names}, sites)
    document = switchover.check(admin, target.voters)
    if changes := switchover.changes_for(document, target):
        _show_plan(document, target)
        if not yes:
            click.confirm("Switch over?", abort=True)
        document = switchover.execute(admin, target, changes)
    chosen = {row["id"]: row["name"] for row in document["members"] if row["id"] in target.voters}
    when = "now" if changes else "already"
    click.echo(f"The voters are {when} {', '.join(chosen.values())}, and the leader is {chosen[document['leader']]}.")


def _show_plan(document: Document, target: switchover.Target) -> None:
    voters, spares = target
    for row in document["members"]:
        before = view.member_role(row)
        after = "voter" if row["id"] in voters else "spare" if row["id"] in spares else "learner"
        name = f"{row['name']} ({row['site']})" if row.get("site") else row["name"]
        click.echo(f"{name}: remains a {after}" if before == after else f"{name}: {before} -> {after}")
    count = sum(row["role"] != "learner" for row in document["members"])
    if (tolerated := (len(voters) - 1) // 2) < (count - 1) // 2:
        warn(f"the number of voters that may fail drops from {(count - 1) // 2} to {tolerated}.")
    if len(voters) % 2 == 0:
        warn(f"{len(voters)} voters tolerate no more failures than {len(voters) - 1}; prefer an odd number.")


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
    if any(row.get("leader_priority") for row in existing["members"]):
        _report_pause(admin.members())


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
        advise("All members support newer formats. `vaultdb cluster upgrade` switches to them; this cannot be undone.")


@cluster_tools.command("upgrade")
@cluster_options
def upgrade(
    options: ClusterOptions,
) -> None:
    """Switch to the newest formats, once all nodes run the new release. This cannot be undone."""
    in_use = options.connect()[1].upgrade()["in_use"]
    click.echo(f"Formats in use: {', '.join(f'{name} {version}' for name, version in in_use.items())}.")


COMMANDS = (members, add, promote, spare, switch_over, remove, transfer, cluster_tools)
