"""Commands that run the cluster of this machine, or break it: start, stop, kill, restart, demo."""

from __future__ import annotations

import contextlib
import shlex
import signal
import sys
import tempfile
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from itertools import chain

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
    reloading,
    tables,
    units,
    view,
)
from vaultdb.cluster.members import Parts
from vaultdb.cluster.runner import START_DEADLINE_MS, ClusterRunner
from vaultdb.config import Config
from vaultdb.errors import ConfigInvalid, Unavailable
from vaultdb.health.cluster import Observer
from vaultdb.service import unit_of
from vaultdb.supervisor import memory, supervisor
from vaultdb.supervisor.ownership import lock_holder
from vaultdb.tls import trust_of


@click.command()
@cluster_options
@click.option("--nodes", "nodes_max", type=int, metavar="N", help="Start only the first N nodes of the configuration.")
@click.option("--detach", is_flag=True, help="Run the cluster in the background, and return once it serves.")
@click.pass_obj
def start(setting: Setting, options: ClusterOptions, nodes_max: int | None, detach: bool) -> None:
    """Start the cluster and the monitor. Ctrl-C stops them."""
    configuration, source = _load(options, nodes_max)
    parts = setting.parts()
    if not detach:
        runner = runner_of(configuration, source, parts, say_if_possible)
        sys.exit(runner.run(lambda serves: announce(configuration, serves, "Ctrl-C stops the cluster.")))

    serves = start_detached(configuration, source, parts)
    to_stop = options.command_line("stop")
    announce(configuration, serves, f"The cluster is running in the background. To stop it: {to_stop}")
    sys.exit(0 if serves else 1)


def _load(options: ClusterOptions, nodes_max: int | None = None) -> tuple[Config, reloading.Source]:
    """Return the configuration for a launcher, and where it came from."""
    configuration, path = options.load(nodes_max)
    source = reloading.Source((options.file() or path).absolute(), options.overrides, nodes_max)
    return memory.fitted(configuration, nodes=len(configuration.nodes)), source


def runner_of(
    configuration: Config, source: reloading.Source, parts: Parts, say: Callable[[str], None]
) -> ClusterRunner:
    cluster = ClusterAdmin(
        http_addresses(configuration),
        timeout_s=growth.CHANGE_TIMEOUT_S,
        trust=trust_of(configuration.security),
        token=tokens.find(configuration.security.token_file),
    )
    return ClusterRunner(configuration, source, parts, say, cluster)


def start_detached(configuration: Config, source: reloading.Source, parts: Parts) -> bool:
    """Start a cluster in a daemon; whether it serves. Raises VaultError when it could not be started."""
    preflight.check(configuration)  # before there is a log file

    def background(report: daemon.Report) -> int:
        runner = runner_of(configuration, source, parts, logs.logger("launcher").info)
        return runner.run(report.serves, report.close_in_child)

    return daemon.run_detached(background, logfiles.paths(configuration)["launcher"], configuration.logging)


def announce(configuration: Config, serves: bool, hint: str) -> None:
    with contextlib.suppress(OSError):  # as in say_if_possible
        Console().print(tables.endpoints(configuration))
        click.echo(f"The data is stored in {configuration.data_path}.")
    if not serves:
        found = health.judged(view.look_at(configuration), Observer.here("this command"))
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
    nodes = processes.nodes_with_data(cluster.config)
    running = {node.name: unit_of(one.pid) for node in nodes for one in processes.of_node(node)[:1]}
    elsewhere = _running_elsewhere(cluster) if cluster.launcher else []
    stop_cluster(cluster)
    if hidden := discovery.hidden_data(cluster.config):
        raise Unavailable(f"{hidden[0]} belongs to another user: only that user or root can stop its nodes")
    if not cluster.launcher and not running:
        click.echo("Nothing is running here.")
        if hint := _other_data(options, cluster.config):
            click.echo(f"The cluster {hint}.", err=True)
    elif cluster.launcher and not elsewhere:
        click.echo("The cluster is stopped.")
    else:
        click.echo(f"Stopped on this machine: {', '.join(running) or 'the launcher'}.")
    if elsewhere:
        click.echo(f"Still running, on other machines or with other data directories: {', '.join(elsewhere)}.")
    for name, unit in running.items():
        if unit is not None:
            click.echo(f"{name} is run by systemd. To start it again: {unit.systemctl('start')}")


def _running_elsewhere(cluster: record.Cluster) -> list[str]:
    """Return the members that answer, and whose processes cannot be found from this data directory."""
    own = record.launched(cluster.config)
    try:
        seen = discovery.look(cluster.config).nodes
    except ConfigInvalid:  # a missing certificate must not prevent a stop
        return []
    return [
        f"{one.node.name} ({one.node.me.http_address})"
        for one in seen
        if one.node.name not in own and one.supervisor is None and (one.answer is not None or one.is_refusing)
    ]


def _other_data(options: ClusterOptions, configuration: Config) -> str:
    """Say where the cluster of this file runs, if it was started with --data or before `data_dir` was changed."""
    path = options.file()
    found = record.started_with(configuration, path) if path and options.data_dir is None else []
    return f"that was started with {path} is running on other data; use --data {shlex.quote(found[0])}" if found else ""


def stop_cluster(cluster: record.Cluster) -> None:
    """Return when nothing runs on its data any more. Raises Unavailable when something would not stop."""
    nodes = processes.nodes_with_data(cluster.config)
    living = {node.name: processes.of_node(node) for node in nodes}
    own = record.launched(cluster.config)
    try:
        control.ask(cluster.config, "stop", timeout_ms=failures.STOP_GRACE_MS)
    except Unavailable:  # no launcher, or one that hangs: its nodes take the order themselves
        own = set()
        if cluster.launcher is not None:
            cluster.launcher.signal(signal.SIGTERM)
    for name, found in living.items():
        if found and name not in own:
            found[0].signal(signal.SIGTERM)
    deadline_ms = cluster.config.supervisor.stop_deadline_ms + failures.STOP_GRACE_MS
    left = processes.wait_until_gone([*filter(None, [cluster.launcher]), *chain(*living.values())], deadline_ms)
    if left:
        raise Unavailable(f"still running after {deadline_ms // 1000} s: pid {', '.join(str(one.pid) for one in left)}")
    for node in nodes:
        if holder := lock_holder(node.lock_path):
            raise Unavailable(f"{node.data_dir} is still in use by {holder}, which may be starting; run `stop` again")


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
        click.echo(f"To start it again: {options.observer(cluster.config).command('restart', node.name)}")


@click.command()
@cluster_options
@click.argument("name", metavar="NODE")
def restart(options: ClusterOptions, name: str) -> None:
    """Start a killed node again. If the node is running, it is stopped cleanly first.

    The node reads the configuration again.
    """
    cluster = options.here()
    configuration = cluster.config
    node = find_node(configuration, name)
    unit = units.of_running(configuration).get(node.name)
    if unit is not None:
        raise Unavailable(f"{node.name} is run by systemd, not by a launcher. Use: {unit.systemctl('restart')}")
    kept = record.launched(configuration)
    if kept and node.name not in kept:
        raise Unavailable(f"{node.name} is not run by the launcher: start it with the command that it joined with")
    if not kept and (hint := _other_data(options, configuration)):
        raise Unavailable(f"the cluster {hint}")
    warn = partial(click.echo, err=True)
    if cluster.is_outdated:
        warn("An earlier release started the cluster, so the node keeps its configuration until `stop` and `start`.")
    settings = reloading.settings_of_command(options.config_path, options.overrides)
    click.echo(f"{node.name} serves as {failures.restart(configuration, node, settings, warn)}.")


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
            configuration, source = _load(replace(options, data_dir=temporary))
            console.print(f"No cluster is running, so one is started on {temporary}.")
            start_detached(configuration, source, setting.parts())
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
