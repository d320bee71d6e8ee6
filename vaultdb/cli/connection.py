"""Connects the data commands to a cluster, and maps their errors to exit statuses."""

from __future__ import annotations

import contextlib
import functools
import hashlib
import os
import sys
from collections.abc import Callable, Sequence
from typing import Any, NoReturn, TypedDict
from urllib.parse import urlsplit

import click

from vaultdb import __version__
from vaultdb.cli.console import advise
from vaultdb.cli.durations import Duration
from vaultdb.cli.options import ClusterOptions, cluster_options
from vaultdb.cli.paths import PATH_TEXT
from vaultdb.errors import PreconditionFailed, Unavailable, Undecided
from vaultdb.net import hosts, known_members, tokens
from vaultdb.runtime.disks import file_stamps
from vaultdb.supervisor.identity import ProcessIdentity

ClientArgs = dict[str, Any]
"""The keyword arguments with which a Client connects to a cluster."""

EXIT_NO = 3
"""The exit status if there is no such key, or a condition does not hold."""
EXIT_UNDECIDED = 4
"""The exit status if a write may or may not have happened."""
_CONNECT_TIMEOUT_S = 0.3
"""If no cached node accepts a connection within this time, the nodes are discovered again."""


class _Endpoints(TypedDict):
    nodes: dict[str, dict[str, Any] | None]
    """Maps the URL of each node to the identity of its supervisor, if that runs on this machine."""
    cacert: str | None
    cert: Sequence[str] | None
    token_file: str


def data_command(command: Callable[..., Any]) -> Callable[..., Any]:
    """Decorate a command: add the connection options, and pass it a `client`."""

    @functools.wraps(command)
    def with_client(*args: Any, client_args: ClientArgs, timeout_s: float, **others: Any) -> Any:
        from vaultdb.client.blocking import Client

        with Client(**client_args, timeout_s=timeout_s) as client:
            return command(*args, client=client, **others)

    return connection_options(with_client)


def connection_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Decorate a command: add the connection options, and pass it `client_args` (the ClientArgs) and `timeout_s`."""

    @functools.wraps(command)
    def with_client_args(
        *args: Any, options: ClusterOptions, nodes: str | None, cacert: str | None, timeout: float, **others: Any
    ) -> Any:
        try:
            return command(*args, client_args=_client_args(options, nodes, cacert), timeout_s=timeout, **others)
        except PreconditionFailed as error:
            exit_with_error(str(error), EXIT_NO)
        except Undecided as error:
            known_members.forget_reached()
            exit_with_error(str(error), EXIT_UNDECIDED)
        except Unavailable:
            known_members.forget_reached()
            raise

    with_client_args = click.option(
        "--timeout",
        type=Duration(),
        default=10.0,
        metavar="SECONDS",
        help="Timeout for each request; default: 10.",
    )(with_client_args)
    return cluster_options(node_options(with_client_args))


def node_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Decorate a command: add --nodes and --cacert, for machines that do not have the cluster's configuration."""
    command = click.option(
        "--cacert",
        metavar="FILE",
        type=PATH_TEXT,
        help="Use TLS, and trust the certificates in FILE; or set VAULTDB_CACERT.",
    )(command)
    return click.option("--nodes", metavar="HOST:PORT,…", help="Nodes to connect to; or set VAULTDB_NODES.")(command)


def explicit_client_args(options: ClusterOptions, nodes: str | None, cacert: str | None) -> ClientArgs | None:
    """Return the client arguments for the nodes that --nodes or the environment names. Return None if no nodes are
    named, so that they must be taken from the cluster's configuration.
    """
    from vaultdb.client.environment import nodes_of_environment

    if options == ClusterOptions():
        nodes = nodes or nodes_of_environment()
    if nodes or (cacert is not None and options == ClusterOptions()):
        return {"nodes": nodes or None, "cacert": cacert}
    return None


def _client_args(options: ClusterOptions, nodes: str | None, cacert: str | None) -> ClientArgs:
    """Return the client arguments for the nodes that are given explicitly, or else for the configured cluster."""
    if (client_args := explicit_client_args(options, nodes, cacert)) is not None:
        return client_args
    key = _cache_key(options, cacert)
    found = _cached(key) or _discover(options, cacert, key)
    return {
        "nodes": [*found["nodes"]],
        "cacert": found["cacert"],
        "cert": found["cert"] and tuple(found["cert"]),
        "token": tokens.TokenSource(None, configured_file=found["token_file"]),
    }


def _cache_key(options: ClusterOptions, cacert: str | None) -> str:
    """Return a hash of all inputs that decide which cluster is found."""
    names = {name for name in os.environ if name.startswith("VAULTDB_")} - {tokens.VARIABLE}
    variables = [(name, os.environ.get(name)) for name in (*sorted(names), "TMPDIR", "HOME", "XDG_DATA_HOME")]
    file = options.file()
    inputs = [__version__, os.getcwd(), variables, file, file and file_stamps(str(file)), options, cacert]
    return hashlib.blake2b(ascii(inputs).encode(), digest_size=8).hexdigest()


def _cached(key: str) -> _Endpoints | None:
    """Return the cached endpoints if they are still usable. Once the supervisor of a local node has ended, the node may
    have been recovered, or another cluster may have taken over its port.
    """
    with contextlib.suppress(KeyError, TypeError, ValueError, AttributeError):  # missing or damaged
        found: _Endpoints = known_members.load_reached(key)
        supervisors = [ProcessIdentity.parse(one) for one in found["nodes"].values() if one is not None]
        is_complete = found.keys() == _Endpoints.__required_keys__
        if is_complete and all(one and one.is_alive() for one in supervisors) and any(map(_is_up, found["nodes"])):
            return found
    return None


def _is_up(url: str) -> bool:
    address = urlsplit(url)
    return hosts.accepts_connections(address.hostname or "", address.port or 0, _CONNECT_TIMEOUT_S)


def _discover(options: ClusterOptions, cacert: str | None, key: str) -> _Endpoints:
    """Query all configured nodes, and cache and return the endpoints of those that serve. Raises Unavailable if none
    answers.
    """
    from vaultdb.cluster import discovery, preflight  # imported late: this takes longer than the rest of a command
    from vaultdb.net.tls import CALLER

    configuration = options.local_cluster().config
    security = configuration.security
    tokens.find(security.token_file)  # fail early if the token is missing, since no node would report its status
    found = discovery.discover(configuration)
    seen = [one for one in found.nodes if one.status is not None or one.observation.rejects_token]
    if not seen:
        if running := [one for one in found.nodes if one.error and (one.supervisor or one.error.status)]:
            raise Unavailable(f"the status request to {running[0].node.name} failed: {running[0].error}")
        if hint := discovery.other_cluster_hint(configuration):
            raise Unavailable(f"no node is running with the data directory {configuration.data_path}. {hint}")
        if discovery.may_run_elsewhere(configuration):
            advice = (
                f"Run `{options.command_line('status')}` for details, start any stopped nodes on their own machines"
            )
        elif obstacle := preflight.launch_obstacle(options.load()[0]):
            raise Unavailable(f"no node is responding. {obstacle}")
        else:
            advice = f"Start the cluster with `{options.command_line('start')}`"
        raise Unavailable(f"no node is responding. {advice}, or specify a node with --nodes HOST:PORT")
    used = [one for one in seen if one.serves] or seen
    supervisors = {one.node.http_url: ProcessIdentity.parse(one.supervisor) for one in used}
    endpoints = _Endpoints(
        nodes={url: one.record() if one else None for url, one in supervisors.items()},
        cacert=cacert or security.ca_file or None,
        cert=None if security.client_certs == "none" else security.cert_of(CALLER),
        token_file=security.token_file,
    )
    # Without a supervisor, nothing would show that another cluster has taken over a loopback port.
    local = {one.node.http_url for one in used if hosts.is_loopback(one.node.me.host)}
    nodes = {url: supervisor for url, supervisor in endpoints["nodes"].items() if supervisor or url not in local}
    if nodes and any(one.serves or one.observation.rejects_token for one in seen):
        known_members.save_reached(configuration, key, endpoints | {"nodes": nodes})
    return endpoints


def client_args_for_completion(context: click.Context) -> ClientArgs:
    """Return the client arguments for a partial command line during shell completion. Raises VaultError."""
    return _client_args(*given_connection(context))


def given_connection(context: click.Context) -> tuple[ClusterOptions, str | None, str | None]:
    """Return the cluster options, --nodes and --cacert of a command line."""
    given = context.params
    options = ClusterOptions(given.get("config_path"), given.get("data_dir"), tuple(given.get("overrides") or ()))
    return options, given.get("nodes"), given.get("cacert")


def exit_with_error(message: str, status: int) -> NoReturn:
    """Print an error message to standard error, and exit with `status`."""
    advise(f"Error: {message}", err=True)
    sys.exit(status)
