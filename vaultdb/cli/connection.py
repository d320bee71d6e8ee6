"""How the commands for data reach the cluster, and how they end."""

from __future__ import annotations

import functools
import sys
from collections.abc import Callable
from typing import Any, NoReturn

import click

from vaultdb import tokens
from vaultdb.cli import reached
from vaultdb.cli.durations import Duration
from vaultdb.cli.options import ClusterOptions, cluster_options
from vaultdb.cli.paths import PATH_TEXT
from vaultdb.cli.reached import Place, Way
from vaultdb.errors import PreconditionFailed, Unavailable, Undecided
from vaultdb.supervisor.identity import Identity

Reach = dict[str, Any]
"""How a client gets to a cluster, as its arguments."""

EXIT_NO = 3
"""There is no such key, or the condition does not hold."""
EXIT_UNDECIDED = 4
"""The write may have happened."""


def data_command(command: Callable[..., Any]) -> Callable[..., Any]:
    """Gives a command its `client`, and the options by which that is found."""

    @functools.wraps(command)
    def with_client(*args: Any, reach: Reach, timeout_s: float, **others: Any) -> Any:
        from vaultdb.client.blocking import Client

        with Client(**reach, timeout_s=timeout_s) as client:
            return command(*args, client=client, **others)

    return finds_nodes(with_client)


def finds_nodes(command: Callable[..., Any]) -> Callable[..., Any]:
    """Gives a command the `reach` of a cluster and the `timeout_s` for each call, and the options for both."""

    @functools.wraps(command)
    def with_reach(
        *args: Any, options: ClusterOptions, nodes: str | None, cacert: str | None, timeout: float, **others: Any
    ) -> Any:
        try:
            return command(*args, reach=_reach(options, nodes, cacert), timeout_s=timeout, **others)
        except PreconditionFailed as error:
            end(str(error), EXIT_NO)
        except Undecided as error:
            end(str(error), EXIT_UNDECIDED)

    with_reach = click.option(
        "--timeout",
        type=Duration(),
        default=10.0,
        metavar="SECONDS",
        help="Time limit of each call; default: 10.",
    )(with_reach)
    return cluster_options(names_nodes(with_reach))


def names_nodes(command: Callable[..., Any]) -> Callable[..., Any]:
    """Adds the options `nodes` and `cacert`, for a machine that has no configuration of the cluster."""
    command = click.option(
        "--cacert",
        metavar="FILE",
        type=PATH_TEXT,
        help="Use TLS, and trust the certificates in FILE; or set VAULTDB_CACERT.",
    )(command)
    return click.option("--nodes", metavar="HOST:PORT,…", help="Nodes to connect to; or set VAULTDB_NODES.")(command)


def named(options: ClusterOptions, nodes: str | None, cacert: str | None) -> Reach | None:
    """Of the nodes that are named, by option or by the environment; None: the configuration tells."""
    from vaultdb.client.environment import nodes_of_environment

    if options == ClusterOptions():
        nodes = nodes or nodes_of_environment()
    if nodes or (cacert is not None and options == ClusterOptions()):
        return {"nodes": nodes or None, "cacert": cacert}
    return None


def _reach(options: ClusterOptions, nodes: str | None, cacert: str | None) -> Reach:
    """Of the nodes that are named, or else of the cluster that every other command finds."""
    if (reach := named(options, nodes, cacert)) is not None:
        return reach
    if (way := reached.recall(options, cacert)) is None:
        way = _look(options, cacert)
    return {"nodes": way.nodes, "cacert": way.cacert, "cert": way.cert, "token": tokens.find(way.token_file)}


def _look(options: ClusterOptions, cacert: str | None) -> Way:
    """Ask every node of the configuration which of them serve. Raises Unavailable when none answers."""
    from vaultdb.cluster import discovery  # takes longer to load than all else here takes to run
    from vaultdb.tls import CALLER

    configuration = options.here().config
    security = configuration.security
    tokens.find(security.token_file)  # first: without it no node would tell how it is
    found = discovery.look(configuration)
    seen = [one for one in found.nodes if one.answer is not None or one.wants_token]
    if not seen:
        if running := [one for one in found.nodes if one.supervisor is not None and one.silence]:
            raise Unavailable(f"{running[0].node.name} does not answer: {running[0].silence}")
        if discovery.may_be_elsewhere(configuration):
            cure = f"`{options.command_line('status')}` says why; nodes of other machines are started there"
        else:
            cure = f"Start the cluster with `{options.command_line('start')}`"
        raise Unavailable(f"no node answers. {cure}, or name a node with --nodes HOST:PORT")
    way = Way(
        nodes=[one.node.http_url for one in seen if one.serves] or [one.node.http_url for one in seen],
        cacert=cacert or security.ca_file or None,
        cert=None if security.client_certs == "none" else security.cert_of(CALLER),
        token_file=security.token_file,
    )
    places = [Place(one.node.http_url, one.node.me.host, Identity.parse(one.supervisor)) for one in seen]
    reached.remember(places, way, options, cacert)
    return way


def reach_of_words(context: click.Context) -> Reach:
    """The same for a command line that is not whole yet. Raises VaultError."""
    given = context.params
    overrides = tuple(given.get("overrides") or ())
    options = ClusterOptions(given.get("config_path"), given.get("data_dir"), overrides)
    return _reach(options, given.get("nodes"), given.get("cacert"))


def end(sentence: str, status: int) -> NoReturn:
    """With one sentence on standard error."""
    click.echo(f"Error: {sentence}", err=True)
    sys.exit(status)
