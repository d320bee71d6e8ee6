"""Commands that run the cluster of this machine, or break it: start, stop, kill, restart, demo."""

from __future__ import annotations

import contextlib
import signal
import sys
import tempfile
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import click
from rich.console import Console

from vaultdb import logs, tokens
from vaultdb.cli.console import say_if_possible
from vaultdb.cli.options import ClusterOptions, Setting, cluster_options, find_node, http_addresses
from vaultdb.client.admin import ClusterAdmin
from vaultdb.cluster import (
    control,
    daemon,
    discovery,
    failures,
    growth,
    health,
    logfiles,
    preflight,
    processes,
    record,
    tables,
    units,
    view,
)
from vaultdb.cluster.members import Parts
from vaultdb.cluster.runner import START_DEADLINE_MS, ClusterRunner
from vaultdb.config import Config
from vaultdb.errors import Unavailable
from vaultdb.health.cluster import Observer
from vaultdb.supervisor import memory, supervisor
from vaultdb.tls import trust_of
from vaultdb.typed import program


@click.command()
@cluster_options
@click.option("--nodes", "nodes_max", type=int, metavar="N", help="Start only the first N nodes of the configuration.")
@click.option("--detach", is_flag=True, help="Run the cluster in the background, and return once it serves.")
@click.pass_obj
def start(setting: Setting, options: ClusterOptions, nodes_max: int | None, detach: bool) -> None:
    """Start the cluster and the monitor. Ctrl-C stops them."""
    configuration, path = options.load(nodes_max)
    configuration = memory.fitted(configuration, nodes=len(configuration.nodes))
    parts = setting.parts()
    if not detach:
        runner = runner_of(configuration, path, parts, say_if_possible)
        sys.exit(runner.run(lambda serves: announce(configuration, serves, "Ctrl-C stops the cluster.")))

    serves = start_detached(configuration, path, parts)
    to_stop = options.command_line("stop")
    announce(configuration, serves, f"The cluster is running in the background. To stop it: {to_stop}")
    sys.exit(0 if serves else 1)


def runner_of(configuration: Config, path: Path, parts: Parts, say: Callable[[str], None]) -> ClusterRunner:
    cluster = ClusterAdmin(
        http_addresses(configuration),
        timeout_s=growth.CHANGE_TIMEOUT_S,
        trust=trust_of(configuration.security),
        token=tokens.find(configuration.security.token_file),
    )
    return ClusterRunner(configuration, path, parts, say, cluster)


def start_detached(configuration: Config, path: Path, parts: Parts) -> bool:
    """Start a cluster in a daemon; whether it serves. Raises VaultError when it could not be started."""
    preflight.check(configuration)  # before there is a log file

    def background(report: daemon.Report) -> int:
        runner = runner_of(configuration, path, parts, logs.logger("launcher").info)
        return runner.run(report.serves, report.close_in_child)

    return daemon.run_detached(background, logfiles.paths(configuration)["launcher"], configuration.logging)


def announce(configuration: Config, serves: bool, hint: str) -> None:
    with contextlib.suppress(OSError):  # as in say_if_possible
        Console().print(tables.endpoints(configuration))
        click.echo(f"The data is stored in {configuration.data_path}.")
    if not serves:
        found = health.judged(view.look_at(configuration), Observer(program=program()))
        no_leader = (
            f"There is no leader after {START_DEADLINE_MS // 1000} s. The nodes keep trying: see `status` and `logs`."
        )
        say_if_possible("\n".join(found.told(found.faults)) or no_leader)
    say_if_possible(hint)


@click.command()
@cluster_options
def stop(
    options: ClusterOptions,
) -> None:
    """Stop all nodes on this machine. Nodes on other machines keep running."""
    cluster = options.here()
    running = units.of_running(cluster.config)
    if not processes.of_cluster(cluster):
        hidden = discovery.hidden_data(cluster.config)
        if hidden:
            raise Unavailable(f"{hidden[0]} belongs to another user: only that user or root can stop its nodes")
        click.echo("Nothing is running here.")
        return
    stop_cluster(cluster)
    if cluster.launcher or not running:
        click.echo("The cluster is stopped.")
        return
    click.echo(f"Stopped on this machine: {', '.join(running)}.")
    for name, unit in running.items():
        if unit is not None:
            click.echo(f"{name} is run by systemd. To start it again: {unit.systemctl('start')}")


def stop_cluster(cluster: record.Cluster) -> None:
    """Return when nothing of it runs any more. Raises Unavailable when something would not stop."""
    living = processes.of_cluster(cluster)
    own = record.launched(cluster.config)
    try:
        control.ask(cluster.config, "stop", timeout_ms=failures.STOP_GRACE_MS)
    except Unavailable:  # no launcher, or one that hangs: its nodes take the order themselves
        own = set()
        if cluster.launcher is not None:
            cluster.launcher.signal(signal.SIGTERM)
    for address in cluster.config.nodes:
        if address.name not in own:
            for supervisor_of_it in processes.of_node(cluster.config.node(address.id))[:1]:
                supervisor_of_it.signal(signal.SIGTERM)
    deadline_ms = cluster.config.supervisor.stop_deadline_ms + failures.STOP_GRACE_MS
    left = processes.wait_until_gone(living, deadline_ms)
    if left:
        raise Unavailable(f"still running after {deadline_ms // 1000} s: pid {', '.join(str(one.pid) for one in left)}")


@click.command()
@cluster_options
@click.argument("name", metavar="NODE")
@click.argument("process", required=False, type=click.Choice(["supervisor", *supervisor.START_ORDER]))
def kill(options: ClusterOptions, name: str, process: str | None) -> None:
    """Send SIGKILL to a node, or to one of its processes. This simulates a failure."""
    cluster = options.here()
    node = find_node(cluster.config, name)
    unit = units.of_running(cluster.config).get(node.name)
    killed = failures.kill(node, process)
    what = f"{process} of {node.name}" if process else node.name
    click.echo(f"Killed {what} (pid {', '.join(str(one.pid) for one in killed)}).")
    if process not in (None, "supervisor"):
        return
    if unit is not None:
        click.echo(f"systemd may restart it. If not: {unit.systemctl('start')}")
    elif node.name not in record.launched(cluster.config):
        click.echo("It stays down until you start it again, in the same way as before.")
    else:
        click.echo(f"To start it again: {program()} restart {node.name}")


@click.command()
@cluster_options
@click.argument("name", metavar="NODE")
def restart(options: ClusterOptions, name: str) -> None:
    """Start a killed node again. If the node is running, it is stopped cleanly first."""
    cluster = options.here()
    configuration = cluster.config
    node = find_node(configuration, name)
    unit = units.of_running(configuration).get(node.name)
    if unit is not None:
        raise Unavailable(f"{node.name} is run by systemd, not by a launcher. Use: {unit.systemctl('restart')}")
    kept = record.launched(configuration)
    if kept and node.name not in kept:
        raise Unavailable(f"{node.name} is not run by the launcher: start it with the command that it joined with")
    click.echo(f"{node.name} serves as {failures.restart(configuration, node)}.")
    if cluster.has_other_security:
        click.echo(
            "It still uses the [security] section that the cluster was started with. To change that, stop and start the"
            " cluster.",
            err=True,
        )


@click.command("demo")
@cluster_options
@click.option("--days", type=click.IntRange(100), metavar="N", help="Load only the first N trading days.")
@click.pass_obj
def run_demo(setting: Setting, options: ClusterOptions, days: int | None) -> None:
    """Load real prices while the leader is killed.

    The demo loads 33 years of prices, and verifies every price on every node. It uses the running cluster. If there is
    none, it starts one on a temporary directory, and deletes it afterwards.
    """
    from vaultdb.demo import story

    console = Console()
    with contextlib.ExitStack() as stack:
        if processes.of_cluster(options.cluster()):
            configuration = options.cluster().config
        else:
            temporary = stack.enter_context(tempfile.TemporaryDirectory(prefix="vaultdb-demo-"))
            configuration, path = replace(options, data_dir=temporary).load()
            configuration = memory.fitted(configuration, nodes=len(configuration.nodes))
            console.print(f"No cluster is running, so one is started on {temporary}.")
            start_detached(configuration, path, setting.parts())
            stack.callback(stop_cluster, record.find(configuration))
        is_good = story.run(
            configuration,
            console,
            kill=lambda name: failures.kill(find_node(configuration, name)),
            restart=lambda name: failures.restart(configuration, find_node(configuration, name)),
            days=days,
        )
    sys.exit(0 if is_good else 1)


COMMANDS = (start, stop, kill, restart, run_demo)
