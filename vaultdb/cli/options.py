"""How every command finds its cluster: --config, --data and --set, as one value.

What that takes is loaded when it is asked for: a command that is told where the nodes are is five times as quick.
"""

from __future__ import annotations

import functools
import gc
import os
import shlex
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from vaultdb.cli.console import exit_immediately, sigint_handler
from vaultdb.cli.paths import PATH_TEXT
from vaultdb.errors import Unavailable
from vaultdb.runtime import command_line
from vaultdb.runtime.command_line import program

if TYPE_CHECKING:
    from vaultdb.client.admin import ClusterAdmin
    from vaultdb.cluster.launcher.children import EntryPoints
    from vaultdb.cluster.record import RunningCluster
    from vaultdb.config import Config, NodeConfig
    from vaultdb.health.observations import Observer

LOCAL_CONFIG = command_line.LOCAL_CONFIG
"""Looked for in the working directory. Where it is missing, defaults.LOCAL is used."""
ADMIN_GRACE_MS = 2_000
"""Beyond the time in which a node answers by itself."""


def preload_parts() -> EntryPoints:
    """Import everything that a node and the monitor need, and keep it out of the garbage collector's sight.

    Done once before the first fork: the processes then share this memory, and a restart imports nothing.
    """
    with sigint_handler(exit_immediately):  # a traceback from the middle of an import helps nobody
        from monitor.server import run as monitor
        from vaultdb.cli.auto_rebuild import MAINS as OF_REBUILDS
        from vaultdb.cluster.launcher.children import EntryPoints
        from vaultdb.supervisor.entry_points import ENTRY_POINTS

    gc.collect()
    gc.freeze()
    return EntryPoints({**ENTRY_POINTS, **OF_REBUILDS}, monitor)


@dataclass
class Setting:
    """Main passes this to the commands: where the configuration is by default, and what nodes are made of."""

    default_config: Path = LOCAL_CONFIG
    parts: Callable[[], EntryPoints] = field(default=preload_parts)


@dataclass(frozen=True)
class ClusterOptions:
    """The three options as they were given."""

    config_path: str | None = None
    data_dir: str | None = None
    overrides: tuple[str, ...] = ()

    def load(self, nodes_max: int | None = None) -> tuple[Config, Path]:
        """The configuration with the options applied, and the file it came from."""
        from vaultdb import config
        from vaultdb.cluster import defaults

        path = self.file()
        data_path = None if self.data_dir is None else str(Path(self.data_dir).resolve())
        if path is None:
            return defaults.load(self.overrides, nodes_max, data_path), defaults.LOCAL
        return config.load(path, overrides=self.overrides, nodes_max=nodes_max, data_dir=data_path), path.resolve()

    def file(self) -> Path | None:
        """The configuration file; None: that of the package."""
        if self.config_path:
            return Path(self.config_path)
        path: Path = click.get_current_context().obj.default_config
        return path if os.path.lexists(path) else None

    def cluster(self) -> RunningCluster:
        """The cluster as this machine knows it."""
        from vaultdb.cluster import record

        return record.find(self.load()[0])

    def local_cluster(self) -> RunningCluster:
        """The cluster with those of its nodes that joined it on this machine, and are in no configuration."""
        from vaultdb.cluster import discovery

        cluster = self.cluster()
        return replace(cluster, config=discovery.with_joined(cluster.config))

    def connect(self) -> tuple[Config, ClusterAdmin]:
        """The configuration with all members of the cluster, and where to ask it, whichever nodes of the file are
        left.
        """
        from vaultdb.cluster import discovery
        from vaultdb.net import tokens

        config = self.local_cluster().config
        tokens.find(config.security.token_file)  # raises here: without it no node would tell how it is
        found, addresses = discovery.endpoints(config)
        return found, admin_of(found, addresses)

    @property
    def _arguments(self) -> tuple[str, ...]:
        given = (("--config", self.config_path), ("--data", self.data_dir), *(("--set", one) for one in self.overrides))
        return tuple(word for name, value in given if value for word in (name, value))

    def command_line(self, command: str) -> str:
        """One that finds the same cluster."""
        return f"{program()} {shlex.join([command, *self._arguments])}"

    def observer(self, config: Config) -> Observer:
        """This program, as the judge of health speaks of it."""
        from vaultdb.health.observations import Observer
        from vaultdb.net import tokens
        from vaultdb.runtime import service

        token_file = tokens.describe_source(config.security.token_file)
        return Observer(
            program=program(), options=self._arguments, token_file=token_file, is_packaged=service.is_packaged()
        )


def cluster_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Adds the three options to a command, which gets them as `options`."""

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
    """By name or by id. Raises Unavailable."""
    for address in configuration.nodes:
        if wanted in (address.name, str(address.id)):
            return configuration.node(address.id)
    names = ", ".join(address.name for address in configuration.nodes)
    raise Unavailable(f"there is no node {wanted!r}; the cluster has {names}")


def admin_of(configuration: Config, addresses: list[tuple[str, int]] | None = None) -> ClusterAdmin:
    """For the nodes of the configuration, or those at `addresses`."""
    from vaultdb.client.admin import ClusterAdmin
    from vaultdb.net import tokens
    from vaultdb.net.tls import trust_of

    timeout_ms = configuration.api.request_timeout_ms + ADMIN_GRACE_MS
    return ClusterAdmin(
        addresses or http_addresses(configuration),
        timeout_s=timeout_ms / 1000,
        trust=trust_of(configuration.security),
        token=tokens.find(configuration.security.token_file),
    )


def http_addresses(configuration: Config) -> list[tuple[str, int]]:
    return [(address.host, address.http_port) for address in configuration.nodes]
