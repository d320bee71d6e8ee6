"""The commands that control the cluster on this machine: start, stop, kill, restart and demo."""

from __future__ import annotations

import contextlib
import shlex
import shutil
import signal
import sys
import tempfile
from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial
from itertools import chain
from pathlib import Path

import click
from rich.console import Console

from vaultdb.cli.admin_client import http_addresses
from vaultdb.cli.console import advise, echo_if_possible, exit_on_termination
from vaultdb.cli.options import ClusterOptions, Setting, cluster_options, find_node
from vaultdb.client.admin import ClusterAdmin
from vaultdb.cluster import (
    discovery,
    expansion,
    health,
    logfiles,
    preflight,
    processes,
    record,
    systemd_units,
    tables,
    view,
)
from vaultdb.cluster.launcher import config_reload, control, daemon, last_writes, node_control
from vaultdb.cluster.launcher.children import EntryPoints
from vaultdb.cluster.launcher.runner import START_DEADLINE_MS, ClusterRunner
from vaultdb.config import Config
from vaultdb.errors import ConfigInvalid, Unavailable, VaultError
from vaultdb.health.observations import Observer
from vaultdb.net import tokens
from vaultdb.net.tls import trust_of
from vaultdb.runtime import logs
from vaultdb.runtime.command_line import spell
from vaultdb.runtime.line_sink import LineSink
from vaultdb.runtime.service import unit_of
from vaultdb.supervisor import memory, supervisor
from vaultdb.supervisor.ownership import lock_holder


@click.command()
@cluster_options
@click.option("--nodes", "nodes_max", type=int, metavar="N", help="Start only the first N nodes of the configuration.")
@click.option("--detach", is_flag=True, help="Run the cluster in the background, and return once it is ready.")
@click.pass_obj
def start(setting: Setting, options: ClusterOptions, nodes_max: int | None, detach: bool) -> None:
    """Start the cluster and the monitor. Ctrl-C stops them."""
    configuration, source = _load(options, nodes_max)
    parts = setting.parts()
    announce = partial(_announce, configuration, preflight.redis_port_faults(configuration))
    if not detach:
        output = LineSink(1, lambda lost, _: f"{lost:,} of the launcher's messages could not be printed.")

        def echo(text: str) -> None:
            output.write(spell(text))

        runner = runner_of(configuration, source, parts, echo)
        sys.exit(runner.run(lambda serves: announce(serves, "Ctrl-C stops the cluster.", echo)))

    serves = start_detached(configuration, source, parts)
    to_stop = options.command_line("stop")
    announce(serves, f"The cluster is running in the background. To stop it: {to_stop}")
    sys.exit(0 if serves else 1)


def _load(options: ClusterOptions, nodes_max: int | None = None) -> tuple[Config, config_reload.ConfigSource]:
    """Return the configuration for a launcher, and where it came from."""
    configuration, path = options.load(nodes_max)
    configuration = replace(configuration, data_dir=str(configuration.data_path))  # A symbolic link may change.
    source = config_reload.ConfigSource((options.file() or path).absolute(), options.overrides, nodes_max)
    return memory.fit_to_memory(configuration, nodes=len(configuration.nodes)), source


def runner_of(
    configuration: Config, source: config_reload.ConfigSource, parts: EntryPoints, echo: Callable[[str], None]
) -> ClusterRunner:
    cluster = ClusterAdmin(
        http_addresses(configuration),
        timeout_s=expansion.CHANGE_TIMEOUT_S,
        trust=trust_of(configuration.security),
        token=tokens.TokenSource(None, configured_file=configuration.security.token_file),
    )
    return ClusterRunner(configuration, source, parts, echo, cluster)


def start_detached(configuration: Config, source: config_reload.ConfigSource, parts: EntryPoints) -> bool:
    """Start a cluster as a daemon, and return whether it serves. Raises VaultError if it could not be started."""
    preflight.check(configuration)  # report problems now, before output goes to a log file

    def background(report: daemon.StartupPipe) -> int:
        runner = runner_of(configuration, source, parts, lambda text: logs.logger("launcher").info(spell(text)))
        return runner.run(report.send_started, report.close_in_child)

    return daemon.run_detached(background, logfiles.paths(configuration)["launcher"], configuration.logging)


def _announce(
    configuration: Config,
    redis_faults: dict[str, str],
    serves: bool,
    hint: str,
    echo: Callable[[str], None] = echo_if_possible,
) -> None:
    console = Console()
    with contextlib.suppress(OSError):  # a failure to print must not stop the cluster
        with console.capture() as table:
            console.print(tables.endpoints(configuration, redis_faults))
        echo(table.get().removesuffix("\n"))
    for name, fault in redis_faults.items():
        echo(f"{name} cannot listen on its Redis port, {fault}. It serves only HTTP until the port is free.")
    echo(f"The data is stored in {configuration.data_path}.")
    if not serves:
        found = health.report_of(view.probe_cluster(configuration), Observer.for_this_process("this command"))
        no_leader = (
            f"No leader was elected within {START_DEADLINE_MS // 1000} s. The nodes are still trying; for details,"
            " run `vaultdb status` and `vaultdb logs`."
        )
        echo("\n".join(found.format(found.faults)) or no_leader)
    echo(hint)


@click.command()
@cluster_options
def stop(
    options: ClusterOptions,
) -> None:
    """Stop all nodes on this machine. Nodes on other machines keep running."""
    cluster = options.local_cluster()
    nodes = processes.nodes_with_data(cluster.config)
    running = {node.name: unit_of(one.pid) for node in nodes for one in processes.of_node(node)[:1]}
    elsewhere = _running_elsewhere(cluster) if cluster.launcher else []
    stop_cluster(cluster)
    if cluster.launcher and (warning := last_writes.warning(cluster.config)):
        advise(warning, err=True)
    if hidden := discovery.unreadable_data_dirs(cluster.config):
        raise Unavailable(
            f"cannot stop the nodes in {hidden[0]}, because the directory belongs to another user; run this command as"
            " that user or as root"
        )
    if not cluster.launcher and not running:
        click.echo("Nothing is running here.")
        if hint := _other_data_hint(options) or discovery.other_cluster_hint(cluster.config):
            click.echo(f"{hint}.", err=True)
    elif cluster.launcher and not elsewhere:
        click.echo("The cluster is stopped.")
    else:
        click.echo(f"Stopped on this machine: {', '.join(running) or 'the launcher'}.")
    if elsewhere:
        click.echo(f"Still running, on other machines or with other data directories: {', '.join(elsewhere)}.")
    for name, unit in running.items():
        if unit is not None:
            click.echo(f"{name} is run by systemd. To start it again: {unit.systemctl('start')}")


def _running_elsewhere(cluster: record.RunningCluster) -> list[str]:
    """Return the names and addresses of the members that answer, but whose processes do not belong to this data
    directory.
    """
    launched = record.launched_node_names(cluster.config)
    try:
        seen = discovery.discover(cluster.config).nodes
    except ConfigInvalid:  # a missing certificate must not prevent a stop
        return []
    return [
        f"{one.node.name} ({one.node.me.http_address})"
        for one in seen
        if one.node.name not in launched
        and one.supervisor is None
        and (one.status is not None or one.observation.refuses_status)
    ]


def _other_data_hint(options: ClusterOptions) -> str:
    """Return a hint if a cluster with this configuration file is running on another data directory, or else "". That
    happens after `start --data`, or a change of `data_dir`.
    """
    path = options.file()
    found = record.data_dirs_started_with(path) if path and options.data_dir is None else []
    return (
        f"The cluster that was started with {path} is running with a different data directory; use --data"
        f" {shlex.quote(found[0])}"
        if found
        else ""
    )


def stop_cluster(cluster: record.RunningCluster) -> None:
    """Stop the launcher and all nodes that use the cluster's data directory, and wait for them. Raises Unavailable if a
    process does not stop.
    """
    nodes = processes.nodes_with_data(cluster.config)
    living = {node.name: processes.of_node(node) for node in nodes}
    launched = record.launched_node_names(cluster.config)
    try:
        control.send_command(cluster.config, "stop", timeout_ms=node_control.STOP_GRACE_MS)
    except Unavailable:  # the launcher is missing or hangs, so signal its nodes directly
        launched = set()
        if cluster.launcher is not None:
            cluster.launcher.signal(signal.SIGTERM)
    for name, found in living.items():
        if found and name not in launched:
            found[0].signal(signal.SIGTERM)
    deadline_ms = cluster.config.supervisor.stop_deadline_ms + node_control.STOP_GRACE_MS
    # The archiver's log counts too, because `start` may have been given the archive with --set.
    if cluster.config.backup.archive or (cluster.config.data_path / "archiver.log").exists():
        deadline_ms += cluster.config.supervisor.stop_deadline_ms + last_writes.DEADLINE_MS
    left = processes.wait_until_gone([*filter(None, [cluster.launcher]), *chain(*living.values())], deadline_ms)
    if left:
        raise Unavailable(
            f"some processes did not stop within {deadline_ms // 1000} s: pid {', '.join(str(one.pid) for one in left)}"
        )
    for node in nodes:
        if holder := lock_holder(node.lock_path):
            raise Unavailable(
                f"{node.data_dir} is still in use by {holder}, which may have just started; run `vaultdb stop` again"
            )


@click.command()
@cluster_options
@click.argument("name", metavar="NODE")
@click.argument("process", required=False, type=click.Choice(["supervisor", *supervisor.START_ORDER]))
def kill(options: ClusterOptions, name: str, process: str | None) -> None:
    """Send SIGKILL to a node, or to one of its processes. This simulates a failure."""
    cluster = options.local_cluster()
    node = find_node(cluster.config, name)
    unit = systemd_units.of_running(cluster.config).get(node.name)
    killed = node_control.kill(node, process)
    what = f"{process} of {node.name}" if process else node.name
    click.echo(f"Killed {what} (pid {', '.join(str(one.pid) for one in killed)}).")
    if process not in (None, "supervisor"):
        return
    if unit is not None:
        click.echo(f"systemd may restart it. If not: {unit.systemctl('start')}")
    elif node.name not in record.launched_node_names(cluster.config):
        click.echo("It stays down until you start it again, in the same way as before.")
    else:
        click.echo(f"To start it again: {options.observer(cluster.config).command('restart', node.name)}")


@click.command()
@cluster_options
@click.argument("name", metavar="NODE")
def restart(options: ClusterOptions, name: str) -> None:
    """Restart a node, running or not. A running node is shut down cleanly first.

    The node reloads its configuration.
    """
    cluster = options.local_cluster()
    configuration = cluster.config
    node = find_node(configuration, name)
    unit = systemd_units.of_running(configuration).get(node.name)
    if unit is not None:
        raise Unavailable(f"{node.name} is run by systemd; restart it with `{unit.systemctl('restart')}`")
    launched = record.launched_node_names(configuration)
    if launched and node.name not in launched:
        raise Unavailable(
            f"cannot restart {node.name}, because it was not started by `vaultdb start` on this machine; start it with"
            " its original `vaultdb node` command"
        )
    is_local = not discovery.may_run_elsewhere(configuration)
    if not launched and (hint := _other_data_hint(options) or (is_local and preflight.launch_obstacle(configuration))):
        raise Unavailable(f"cannot restart {node.name}. {hint}")
    warn = partial(advise, err=True)
    if cluster.is_outdated:
        warn(
            "An earlier release started the cluster, so the node keeps its configuration until you run"
            " `vaultdb stop` and `vaultdb start`."
        )
    settings = config_reload.settings_of_command(options.config_path, options.overrides)
    click.echo(f"{node.name} is serving as {node_control.restart(configuration, node, settings, warn)}.")


@click.command("demo")
@cluster_options
@click.option("--days", type=click.IntRange(100), metavar="N", help="Load only the first N trading days.")
@click.pass_obj
def run_demo(setting: Setting, options: ClusterOptions, days: int | None) -> None:
    """Replay real prices, and kill the leader along the way.

    The demo feeds 33 years of prices to a strategy that reads a mirror and appends its trades to a tape, which a
    consumer books. It verifies the positions, and every price on every node. It uses the running cluster, but refuses
    to overwrite your keys under price/ or quote/. If no cluster is running, it starts one on a temporary directory, and
    deletes it afterwards, unless the demo has failed.
    """
    from vaultdb.demo import scenario

    console = Console()
    with exit_on_termination(), contextlib.ExitStack() as stack:
        if processes.of_cluster(options.cluster()):
            configuration = options.cluster().config
        else:
            temporary = stack.enter_context(_demo_directory())
            configuration, source = _load(replace(options, data_dir=temporary))
            console.print(f"No cluster is running. Starting a temporary one in {temporary}.")
            start_detached(configuration, source, setting.parts())
            stack.callback(stop_cluster, record.find(configuration))
        click.echo(f"Watch the demo in the monitor at {configuration.monitor_url}")
        is_good = scenario.run(
            configuration,
            console,
            kill=lambda name: node_control.kill(find_node(configuration, name)),
            restart=lambda name: node_control.restart(
                configuration, find_node(configuration, name), wait_ms=scenario.CATCH_UP_MS
            ),
            days=days,
        )
        if not is_good:
            raise VaultError("the demo's checks have failed")


@contextlib.contextmanager
def _demo_directory() -> Iterator[str]:
    """Provide a temporary data directory. After an error, its logs are kept, and the error says how to read them."""
    directory, is_kept = tempfile.mkdtemp(prefix="vaultdb-demo-"), False
    try:
        yield directory
    except VaultError as error:
        if not (is_kept := any(Path(directory).iterdir())):
            raise
        message = str(error).replace("`vaultdb logs", f"`vaultdb logs --data {shlex.quote(directory)}")
        raise VaultError(f"{message}\nThe logs and the data were kept in {directory}.") from error
    finally:
        if not is_kept:
            shutil.rmtree(directory, ignore_errors=True)


COMMANDS = (start, stop, kill, restart, run_demo)
