"""Commands that look at the nodes: status, health, logs."""

from __future__ import annotations

import contextlib
import json
import sys
from typing import get_args

import click

from vaultdb.cli import monitor_admin, values
from vaultdb.cli.durations import Duration
from vaultdb.cli.options import ClusterOptions, admin_of, cluster_options, find_node
from vaultdb.cluster import discovery, health, logfiles, processes, tables
from vaultdb.config import LogLevel
from vaultdb.errors import Unavailable, VaultError

WAIT_S = 60
"""`status --wait` without a number."""


@click.command()
@cluster_options
@click.option("--json", "as_json", is_flag=True, help="Machine-readable.")
@click.option(
    "--wait",
    "patience_s",
    is_flag=False,
    flag_value=WAIT_S,
    type=Duration(minimum_s=0),
    metavar="[SECONDS]",
    help=f"Wait until all members are healthy, for at most SECONDS (default {WAIT_S}); exit status 1 if they are not.",
)
def status(options: ClusterOptions, as_json: bool, patience_s: float | None) -> None:
    """Show nodes and processes.

    Exit status 0 only if a leader and a quorum serve, or, with --wait, if all members are healthy.
    """
    cluster = options.here()
    runs_here = bool(processes.of_cluster(cluster))
    is_asked = runs_here or discovery.may_be_elsewhere(cluster.config)
    observer = options.observer(cluster.config)
    if patience_s is not None:
        found = health.wait(cluster.config, observer, round(1000 * patience_s), lambda told: click.echo(told, err=True))
    else:
        found = health.judged(discovery.look(cluster.config), observer)
    seen, leader = found.seen, found.seen.leader_name
    if as_json:
        nodes = [node.record() for node in seen.nodes]
        launcher = cluster.launcher.record() if cluster.launcher else None
        told = {"serves": seen.serves, "leader": leader, "launcher": launcher, "nodes": nodes}
        findings = [finding.record(found.now_ms) for finding in found.findings]
        fields = {**told, "troubles": found.told(found.findings), "findings": findings}
        click.echo(json.dumps(fields, indent=2))
    elif not is_asked:
        for name, reason in [(node.node.name, node.failure) for node in seen.nodes if node.failure]:
            click.echo(f"{name} failed: {reason}")
        click.echo(f"Nothing is running on {cluster.config.data_path} on this machine.")
        click.echo(f"To start the cluster: {options.command_line('start')}")
    else:
        from rich.console import Console

        console = Console()
        console.print(tables.nodes(seen))
        if any(node.processes for node in seen.nodes):
            console.print(tables.processes(seen))
            click.echo(tables.total_memory(seen))
        if cluster.launcher:
            click.echo(f"launcher: pid {cluster.launcher.pid}")
        for sentence in found.told(found.findings):
            click.echo(sentence)
        if cluster.config.exposure:
            click.echo(cluster.config.exposure)
        if seen.serves or not any(node.wants_token for node in seen.nodes):
            click.echo(f"A leader ({leader}) and a quorum serve." if seen.serves else "The cluster does not serve.")
    sys.exit(0 if seen.serves and (patience_s is None or not found.faults) else 1)


@click.command("health")
@cluster_options
@click.option("--all", "everywhere", is_flag=True, help="Check every member, not only the nodes on this machine.")
def judge_health(options: ClusterOptions, everywhere: bool) -> None:
    """Check whether the nodes on this machine are healthy.

    A healthy node is up, admitted and caught up, and has free disk space. If one is not healthy, the exit status is 1.
    Everything else that needs attention is shown too, but does not change the exit status.
    """
    config = options.here().config
    found = health.examine(config, options.observer(config), everywhere=everywhere)
    for sentence in (*found.told(found.findings), *monitor_admin.sentences(config)):
        click.echo(sentence)
    if found.faults:
        sys.exit(1)
    click.echo(f"Up, admitted and caught up: {', '.join(found.judged)}.")


@click.command("logs")
@cluster_options
@click.argument("name", metavar="[NODE|monitor|launcher]", required=False)
@click.option("-f", "follow", is_flag=True, help="Keep printing new lines.")
@click.option(
    "-n", "lines", type=click.IntRange(0, 1_000_000), default=20, metavar="LINES",
    help="Lines to show of each node; default: 20.",
)  # fmt: skip
def show_logs(
    options: ClusterOptions,
    name: str | None,
    follow: bool,
    lines: int,
) -> None:
    """Show the last log lines of one node or of all."""
    configuration = options.here().config
    known = logfiles.paths(configuration)
    if name is not None:
        name = name if name in known else find_node(configuration, name).name
        known = {name: known[name]}
    elsewhere = logfiles.elsewhere(configuration, known)
    if not follow and not any(path.exists() for path in known.values()):
        raise Unavailable(
            "; ".join(elsewhere)
            or f"{name or 'the cluster'} has no log file in {configuration.data_path}. Nodes run by systemd log to the"
            " journal: journalctl -u UNIT"
        )
    for sentence in elsewhere:
        click.echo(sentence, err=True)
    width = max(len(one) for one in known) if name is None else 0
    shown = values.log_line if values.is_terminal() else str
    followers = {one: logfiles.Follower(path) for one, path in known.items()}
    for one, path in known.items():
        for line in logfiles.tail(path, lines, followers[one].begins_at):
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
    """Change what running nodes log, until they are restarted.

    Without NODE, this concerns all members. A restarted node logs at the configured level.
    """
    config, _ = options.reach()
    chosen = config.nodes if name is None else (find_node(config, name).me,)
    failed = False
    for address in chosen:
        try:
            told = admin_of(config, [(address.host, address.http_port)]).set_log_level(level)
            click.echo(f"{address.name} logs at level {told['level']}; {told['configured']} is configured.")
        except VaultError as error:
            failed = True
            click.echo(f"{address.name}: {error}", err=True)
    sys.exit(1 if failed else 0)


COMMANDS = (status, judge_health, show_logs, set_log_level)
