"""The commands that inspect running nodes: status, health, logs and log-level."""

from __future__ import annotations

import contextlib
import json
import sys
from typing import get_args

import click

from vaultdb.cli import output
from vaultdb.cli.admin import monitor_admin
from vaultdb.cli.admin_client import admin_of
from vaultdb.cli.console import advise
from vaultdb.cli.durations import Duration
from vaultdb.cli.options import ClusterOptions, cluster_options, find_node
from vaultdb.cluster import discovery, health, logfiles, preflight, processes, tables
from vaultdb.config import LogLevel
from vaultdb.errors import Unavailable, VaultError
from vaultdb.runtime.command_line import spell

WAIT_S = 60
"""The timeout of `status --wait` if no number is given."""


@click.command()
@cluster_options
@click.option("--json", "as_json", is_flag=True, help="Machine-readable.")
@click.option(
    "--wait",
    "wait_s",
    is_flag=False,
    flag_value=WAIT_S,
    type=Duration(minimum_s=0),
    metavar="[SECONDS]",
    help=f"Wait until all members are healthy, for at most SECONDS (default {WAIT_S}); exit status 1 if they are not.",
)
@click.option("--voters", is_flag=True, help="With --wait, wait only for the voters; learners and spares may be off.")
def status(options: ClusterOptions, as_json: bool, wait_s: float | None, voters: bool) -> None:
    """Show nodes and processes.

    The exit status is 0 only if the cluster has a leader and a quorum or, with --wait, if all members are healthy.
    """
    if voters and wait_s is None:
        raise click.UsageError("--voters selects the members to wait for, so it needs --wait.")
    cluster = options.local_cluster()
    observer = options.observer(cluster.config)
    if wait_s is not None:
        found = health.wait_until_healthy(
            lambda: options.local_cluster().config,
            observer,
            round(1000 * wait_s),
            lambda summary: advise(summary, err=True),
            voters_only=voters,
        )
        cluster = options.local_cluster()
    else:
        found = health.report_of(discovery.discover(cluster.config), observer)
    seen, leader = found.view, found.view.leader_name
    if as_json:
        learners = seen.learners
        nodes = [node.to_json() | {"learner": node.node.id in learners} for node in seen.nodes]
        launcher = cluster.launcher.record() if cluster.launcher else None
        summary = {"serves": seen.serves, "leader": leader, "launcher": launcher, "nodes": nodes}
        findings = [finding.to_json(found.now_ms) for finding in found.findings]
        fields = {**summary, "troubles": found.format(found.findings), "findings": findings}
        click.echo(json.dumps(fields, indent=2))
    elif not processes.of_cluster(cluster) and not discovery.may_run_elsewhere(cluster.config):
        for name, reason in [(node.node.name, node.failure) for node in seen.nodes if node.failure]:
            advise(f"{name} failed: {reason}")
        click.echo(f"Nothing is running on this machine with the data directory {cluster.config.data_path}.")
        hint = discovery.other_cluster_hint(cluster.config) or spell(preflight.launch_obstacle(options.load()[0]))
        click.echo(hint or f"To start the cluster: {options.command_line('start')}")
    else:
        from rich.console import Console

        console = Console()
        console.print(tables.nodes(seen))
        if any(node.processes for node in seen.nodes):
            console.print(tables.processes(seen))
            click.echo(tables.total_memory(seen))
        if cluster.launcher:
            click.echo(f"launcher: pid {cluster.launcher.pid}")
        for message in found.format(found.findings):
            advise(message)
        if cluster.config.exposure:
            advise(cluster.config.exposure)
        if seen.serves or not any(
            one.observation.rejects_token or one.observation.is_intercepted for one in seen.nodes
        ):
            click.echo(
                f"The cluster is available: it has a leader ({leader}) and a quorum."
                if seen.serves
                else "The cluster is unavailable."
            )
    sys.exit(0 if seen.serves and (wait_s is None or not found.faults) else 1)


@click.command("health")
@cluster_options
@click.option("--all", "everywhere", is_flag=True, help="Check every member, not only the nodes on this machine.")
def check_health(options: ClusterOptions, everywhere: bool) -> None:
    """Check whether the nodes on this machine are healthy.

    A healthy node is up, admitted and caught up, and has free disk space. If one is not healthy, the exit status is 1.
    Everything else that needs attention is shown too, but does not change the exit status.
    """
    config = options.local_cluster().config
    found = health.check(config, options.observer(config), everywhere=everywhere)
    for message in (*found.format(found.findings), *monitor_admin.silence_messages(config)):
        advise(message)
    if not found.are_nodes_healthy:
        sys.exit(1)
    click.echo(f"Up, admitted and caught up: {', '.join(found.node_names)}.")


@click.command("logs")
@cluster_options
@click.argument("name", metavar="[NODE|monitor|launcher]", required=False)
@click.option("-f", "follow", is_flag=True, help="Keep printing new lines.")
@click.option(
    "-n", "lines", type=click.IntRange(0, 1_000_000), default=20, metavar="LINES",
    help="Number of lines per node; default: 20.",
)  # fmt: skip
def show_logs(
    options: ClusterOptions,
    name: str | None,
    follow: bool,
    lines: int,
) -> None:
    """Show recent log lines from one node or all nodes."""
    configuration = options.local_cluster().config
    log_paths = logfiles.paths(configuration)
    if name is not None:
        name = name if name in log_paths else find_node(configuration, name).name
        log_paths = {name: log_paths[name]}
    elsewhere = logfiles.other_destinations(configuration, log_paths)
    if not follow and not any(path.exists() for path in log_paths.values()):
        raise Unavailable(
            "; ".join(elsewhere)
            or f"{name or 'the cluster'} has no log file in {configuration.data_path}. If it runs under systemd, view"
            " its log with `journalctl -u UNIT`"
        )
    for message in elsewhere:
        advise(message, err=True)
    width = max(len(one) for one in log_paths) if name is None else 0
    shown = output.format_log_line if output.is_terminal() else str
    followers = {one: logfiles.LogFollower(path) for one, path in log_paths.items()}
    for one, path in log_paths.items():
        for line in logfiles.tail(path, lines, followers[one].start_offset):
            click.echo(f"{one:{width}} | {shown(line)}" if width else shown(line))
    if follow:
        with contextlib.suppress(KeyboardInterrupt):
            for one, line in logfiles.follow(followers):
                click.echo(f"{one:{width}} | {shown(line)}" if width else shown(line))


@click.command("log-level")
@cluster_options
@click.argument("level", type=click.Choice(get_args(LogLevel)))
@click.argument("name", metavar="[NODE]", required=False)
def set_log_level(options: ClusterOptions, level: str, name: str | None) -> None:
    """Change the log level of running nodes until they restart.

    Without NODE, this applies to all members. A restarted node logs at the configured level.
    """
    config, _ = options.connect()
    chosen = config.nodes if name is None else (find_node(config, name).me,)
    failed = False
    for address in chosen:
        try:
            summary = admin_of(config, [(address.host, address.http_port)]).set_log_level(level)
            click.echo(f"{address.name} now logs at level {summary['level']} (configured: {summary['configured']}).")
        except VaultError as error:
            failed = True
            click.echo(f"{address.name}: {error}", err=True)
    sys.exit(1 if failed else 0)


COMMANDS = (status, check_health, show_logs, set_log_level)
