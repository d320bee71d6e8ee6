"""The options --config, --data and --set, with which every command finds its cluster.

The configuration modules are imported on demand, which makes a command with explicit node addresses five times faster.
"""

from __future__ import annotations

import contextlib
import functools
import gc
import os
import shlex
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from vaultdb.cli.console import exit_immediately, missing_module, sigint_handler, warn
from vaultdb.cli.paths import PATH_TEXT
from vaultdb.errors import ConfigInvalid, Unavailable
from vaultdb.runtime import command_line
from vaultdb.runtime.command_line import program

if TYPE_CHECKING:
    from vaultdb.client.admin import ClusterAdmin
    from vaultdb.cluster.launcher.children import EntryPoints
    from vaultdb.cluster.record import RunningCluster
    from vaultdb.config import Config, NodeConfig
    from vaultdb.health.observations import Observer
    from vaultdb.runtime.supervisor_link import SupervisorLink

LOCAL_CONFIG = command_line.LOCAL_CONFIG
"""The default configuration file, relative to the working directory. If it does not exist, the packaged one is used."""


def preload_parts() -> EntryPoints:
    """Import everything that a node and the monitor need, and exclude it from garbage collection.

    This runs once before the first fork, so the processes share that memory, and a restart imports nothing.
    """
    with sigint_handler(exit_immediately):  # Ctrl-C during an import should not print a traceback
        with contextlib.suppress(ModuleNotFoundError):  # Only the monitor needs sqlite3, which Python may lack.
            import monitor.server  # noqa: F401
        from vaultdb.cli.auto_rebuild import REBUILD_ENTRY_POINTS
        from vaultdb.cluster.launcher.children import EntryPoints
        from vaultdb.supervisor.entry_points import ENTRY_POINTS

    gc.collect()
    gc.freeze()
    return EntryPoints({**ENTRY_POINTS, **REBUILD_ENTRY_POINTS}, _run_monitor, _run_archiver, _archive_tail)


def _run_monitor(config: Config, supervision: SupervisorLink) -> int:
    try:
        import sqlite3  # noqa: F401
    except ModuleNotFoundError as error:
        raise ConfigInvalid("the monitor cannot run", [missing_module(error)]) from error
    from monitor.server import run

    return run(config, supervision)


def _run_archiver(config: Config, supervision: SupervisorLink) -> int:
    from vaultdb.maintenance.archive.archiver import run  # imported late, because most clusters have none

    return run(config, supervision)


def _archive_tail(config: Config) -> None:
    from vaultdb.cluster.launcher.last_writes import STORE_PATIENCE_MS
    from vaultdb.maintenance.archive.store import open_store
    from vaultdb.maintenance.archive.tail import archive_tail

    archive_tail(config, open_store(config.backup.archive, STORE_PATIENCE_MS))


@dataclass
class Setting:
    """The click context object: the default configuration file, and a function that loads the entry points of a node's
    processes.
    """

    default_config: Path = LOCAL_CONFIG
    parts: Callable[[], EntryPoints] = field(default=preload_parts)


@dataclass(frozen=True)
class ClusterOptions:
    """The values of --config, --data and --set."""

    config_path: str | None = None
    data_dir: str | None = None
    overrides: tuple[str, ...] = ()

    def load(self, nodes_max: int | None = None) -> tuple[Config, Path]:
        """Load the configuration with the options applied, and return it with the path of its file."""
        from vaultdb import config
        from vaultdb.cluster import defaults

        path = self.file()
        data_path = None if self.data_dir is None else str(Path(self.data_dir).resolve())
        if path is None:
            return defaults.load(self.overrides, nodes_max, data_path), defaults.LOCAL
        return config.load(path, overrides=self.overrides, nodes_max=nodes_max, data_dir=data_path), path.resolve()

    def file(self) -> Path | None:
        """Return the path of the configuration file, or None if the packaged default applies."""
        if self.config_path:
            return Path(self.config_path)
        path: Path = click.get_current_context().obj.default_config
        return path if os.path.lexists(path) else None

    def cluster(self) -> RunningCluster:
        """Return the cluster as it is recorded in this machine's data directory."""
        from vaultdb.cluster import processes, record

        path = self.file() or click.get_current_context().obj.default_config
        data_dir = self.data_dir and os.path.realpath(self.data_dir)
        if recorded := None if os.path.exists(path) else record.config_started_with(path, data_dir):
            warn(f"{path} is missing; using the addresses and keys of the cluster that was started with it.")
        config = recorded or self.load()[0]
        processes.wait_for_status_files(config)
        return record.find(config)

    def local_cluster(self) -> RunningCluster:
        """Return the cluster as it is recorded in this machine's data directory, including the nodes that joined on
        this machine and are not in the configuration.
        """
        from vaultdb.cluster import discovery

        cluster = self.cluster()
        return replace(cluster, config=discovery.with_joined(cluster.config))

    def connect(self) -> tuple[Config, ClusterAdmin]:
        """Discover the cluster's current members, and return a configuration that lists them, and an admin client. This
        works even if some configured nodes have been removed.
        """
        from vaultdb.cli.admin_client import admin_of
        from vaultdb.cluster import discovery
        from vaultdb.net import tokens

        config = self.local_cluster().config
        # fail early if the token is missing, since no node would report its status
        tokens.find(config.security.token_file)
        found, addresses = discovery.endpoints(config)
        return found, admin_of(found, addresses)

    @property
    def _arguments(self) -> tuple[str, ...]:
        given = (("--config", self.config_path), ("--data", self.data_dir), *(("--set", one) for one in self.overrides))
        return tuple(word for name, value in given if value for word in (name, value))

    def command_line(self, *command: str) -> str:
        """Return a shell command line that runs `command` with the same cluster options."""
        return f"{program()} {shlex.join([*command, *self._arguments])}"

    def observer(self, config: Config) -> Observer:
        """Return how this program was run (its name, cluster options and token file). The health checks use that to
        suggest commands that the user can paste.
        """
        from vaultdb.health.observations import Observer
        from vaultdb.net import tokens
        from vaultdb.runtime import service

        token_file = tokens.describe_source(config.security.token_file)
        return Observer(
            program=program(), options=self._arguments, token_file=token_file, is_packaged=service.is_packaged()
        )


def cluster_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Decorate a command: add --config, --data and --set, and pass them to it as `options`."""

    @functools.wraps(command)
    def with_options(
        *args: Any, config_path: str | None, data_dir: str | None, overrides: tuple[str, ...], **others: Any
    ) -> Any:
        return command(*args, options=ClusterOptions(config_path, data_dir, overrides), **others)

    options = [
        click.option(
            "--config",
            "config_path",
            metavar="FILE",
            type=PATH_TEXT,
            help="Configuration file; default: config/local.toml or, if there is none, the one in the package.",
        ),
        click.option(
            "--data", "data_dir", metavar="DIR", type=PATH_TEXT, help="Data directory; overrides the configuration."
        ),
        click.option(
            "--set", "overrides", metavar="SECTION.FIELD=VALUE", multiple=True, help="Override a setting; repeatable."
        ),
    ]
    for option in reversed(options):
        with_options = option(with_options)
    return with_options


def find_node(configuration: Config, wanted: str) -> NodeConfig:
    """Find a node of the configuration by name or id. Raises Unavailable."""
    for address in configuration.nodes:
        if wanted in (address.name, str(address.id)):
            return configuration.node(address.id)
    names = ", ".join(address.name for address in configuration.nodes)
    raise Unavailable(f"there is no node {wanted!r}; the known nodes are {names}")
