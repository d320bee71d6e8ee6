"""The commands `node` and `monitor`, which run in the foreground, as under a service manager."""

from __future__ import annotations

import os
import sys
from dataclasses import replace
from typing import Any

import click

from vaultdb.cli.admin import node_guide
from vaultdb.cli.admin_client import admin_of, drop_spent_token, http_addresses
from vaultdb.cli.console import advise, echo_if_possible
from vaultdb.cli.options import ClusterOptions, Setting, cluster_options
from vaultdb.cli.paths import PATH_TEXT
from vaultdb.client.admin import address_of
from vaultdb.cluster import discovery, foreground, joining, nearby_data, preflight
from vaultdb.config import Config, NodeConfig
from vaultdb.errors import ConfigInvalid, Fatal
from vaultdb.net import known_members
from vaultdb.runtime import logs
from vaultdb.supervisor import memory, supervisor

_NEXT = "; default: one above the highest in use."


@click.command()
@cluster_options
@click.argument("directory", required=False, type=PATH_TEXT)
@click.option("--id", "-id", "node_id", metavar="NODE", help="Run the configured node with this name or id.")
@click.option(
    "--join", "seed", metavar="URL", help="Join the cluster of the node at URL (http://host:port) as a new node."
)
@click.option("--name", metavar="NAME", help="With --join: name of the new node.")
@click.option(
    "--host",
    metavar="HOST",
    help=f"With --join: address at which other members reach this node; default: {joining.DEFAULT_HOST}.",
)
@click.option("--listen", metavar="HOST", help="Address to listen on, if not the node's host; 0.0.0.0 for all.")
@click.option("--http-port", type=int, metavar="PORT", help=f"With --join: port for clients{_NEXT}")
@click.option("--peer-port", type=int, metavar="PORT", help=f"With --join: port for the other members{_NEXT}")
@click.option("--native-port", type=int, metavar="PORT", help=f"With --join: port for the Redis protocol{_NEXT}")
@click.pass_obj
def node(
    setting: Setting, options: ClusterOptions, directory: str | None, node_id: str | None,
    seed: str | None, name: str | None, host: str | None, listen: str | None, http_port: int | None,
    peer_port: int | None, native_port: int | None,
) -> None:  # fmt: skip
    """Run one node in the foreground, for production use. It logs to standard error, and stops on SIGTERM.

    DIRECTORY is the data directory, as with --data. With it, the node also says how to start the nodes that it needs
    for a majority, and when it is ready. If all nodes are on loopback, it also shortens the default
    `cluster.founding_timeout_ms` to 500.

    With --join, the node is added to a running cluster as a learner. Its data directory is named after it. Use the same
    command to start it again.
    """
    chosen = {"host": host, "http_port": http_port, "peer_port": peer_port, "native_port": native_port}
    wanted = {field: value for field, value in chosen.items() if value is not None}
    if seed is None and node_id is None:
        raise click.UsageError("Missing option '--id' (to run a configured node) or '--join' (to add a new one).")
    if seed is not None and node_id is not None:
        raise click.UsageError("--id cannot be combined with --join.")
    if seed is not None and name is None:
        raise click.UsageError("--join requires --name.")
    if seed is None and (wanted or name is not None):
        raise click.UsageError(f"--{next(iter(wanted), 'name').replace('_', '-')} requires --join.")
    if directory is not None and (options.data_dir is not None or seed is not None):
        raise click.UsageError("DIRECTORY cannot be combined with --data or --join.")
    given, _ = (options if directory is None else replace(options, data_dir=directory)).load()
    if directory is not None:
        given = node_guide.with_short_wait(given)
    configuration = memory.fit_to_memory(given, nodes=1)
    try:
        name = name if name is not None else configuration.node(_id_of(configuration, str(node_id))).name
        preflight.check_access(configuration, name)
        preflight.check_directory(configuration, name)
        if seed is not None:
            this_node = _join(configuration, name, wanted, address_of(seed), listen)
            echo_if_possible(
                f"{this_node.name} is member {this_node.id} of the cluster, and will serve at {this_node.http_url}."
            )
        else:
            assert node_id is not None
            this_node = configuration.node(_id_of(configuration, node_id))
            if listen is not None:
                this_node = joining.with_listen(configuration, this_node.name, listen).node(this_node.id)
            places = {peer.id: nearby_data.find(configuration, peer.name) for peer in this_node.peers}
            this_node.peers_with_data = {peer: place for peer, place in places.items() if place}
        parts = setting.parts()
        logs.configure(this_node.config.logging, node=this_node.name, process="supervisor")
        if configuration != memory.with_api_cache_share(given, nodes=1):
            logs.logger("supervisor").info(
                "cache sizes reduced to fit the cgroup's memory limit",
                cache_bytes=configuration.cache_bytes,
            )
        if directory is not None:
            os.environ["VAULTDB_DATA_DIR"] = given.data_dir  # The commands that the node suggests get it from there.
            node_guide.start(this_node)
        code = supervisor.run(this_node, parts.mains)
    except Fatal as error:
        advise(f"Error: {error}", err=True)
        code = error.exit_code
    sys.exit(int(code))


def _id_of(config: Config, wanted: str) -> int:
    """Return the id of the node with this id or name. Raises ConfigInvalid for an unknown name."""
    ids = {one.name: one.id for one in config.nodes} | {str(one.id): one.id for one in config.nodes}
    try:
        return ids[wanted] if wanted in ids else int(wanted)
    except ValueError:
        names = ", ".join(one.name for one in config.nodes)
        raise ConfigInvalid("invalid node name", [f"there is no node {wanted!r}; the nodes are {names}"]) from None


def _join(config: Config, name: str, wanted: dict[str, Any], seed: tuple[str, int], listen: str | None) -> NodeConfig:
    # A wiped node has forgotten the members, and the one that it joined through may be gone by now.
    is_wiped = config.cluster.auto_rebuild and not (config.data_path / name / "identity.json").exists()
    others = http_addresses(discovery.with_remembered(config)) if is_wiped else []
    drop_spent_token(config, [seed, *others])
    fallback = admin_of(config, others) if others else None
    joined = joining.join(config, name, wanted, admin_of(config, [seed]), listen, fallback)
    for directory in (config.scratch_path, config.history_path):
        known_members.save(config, directory, joined.config.nodes)
    return joined


@click.command("monitor")
@cluster_options
@click.option("--test-alert", is_flag=True, help="Send a test alert to every receiver, report the results, and exit.")
def run_monitor(options: ClusterOptions, test_alert: bool) -> None:
    """Run the monitor in the foreground, for production use.

    Its web page shows the state of the cluster, and it sends alerts. It logs to standard error, and stops on SIGTERM or
    Ctrl-C.
    """
    configuration, _ = options.load()
    if test_alert:
        sys.exit(_test_alerts(configuration))
    from monitor.server import run as monitor  # imported late, to keep other commands fast

    logs.configure(configuration.logging, process="monitor")
    try:
        found, _ = discovery.endpoints(discovery.with_joined(configuration))
        code = monitor(discovery.with_remembered(found), foreground.ForegroundSupervision())
    except Fatal as error:
        click.echo(f"Error: {error}", err=True)
        code = error.exit_code
    sys.exit(int(code))


def _test_alerts(configuration: Config) -> int:
    """Send a test alert to every receiver. Returns the exit status: 0 if there are receivers and all got it, otherwise
    1.
    """
    from monitor.alerts.selftest import try_all

    outcomes = []
    for outcome in try_all(configuration):
        click.echo(f"{outcome.receiver}: {(outcome.fault and f'did not arrive: {outcome.fault}') or 'arrived'}")
        outcomes.append(outcome)
    if not outcomes:
        click.echo(
            "Error: no alert receivers are configured; docs/operating/alerts.md shows how to add one",
            err=True,
        )
    return 0 if outcomes and not any(outcome.fault for outcome in outcomes) else 1


COMMANDS = (node, run_monitor)
