"""Helpers that the import and export commands share: connecting, progress bars and error reports."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, nullcontext
from typing import TYPE_CHECKING, Any, NamedTuple

import click

from vaultdb.cli.admin_client import admin_of, admin_timeout_s
from vaultdb.cli.connection import explicit_client_args
from vaultdb.cli.console import exit_on_termination
from vaultdb.cli.options import ClusterOptions
from vaultdb.client._core.sending.executor import ATTEMPT_TIMEOUT_S_MAX
from vaultdb.client.admin import ClusterAdmin
from vaultdb.client.environment import nodes_or_default
from vaultdb.cluster import discovery
from vaultdb.errors import VaultError
from vaultdb.files.records import UnreadableFile
from vaultdb.files.store import TransferStore
from vaultdb.maintenance import progress
from vaultdb.net import tokens
from vaultdb.net.tls import Trust, trust_of

if TYPE_CHECKING:
    from vaultdb.config import Config

RETRY_TIMEOUT_S = 30.0
"""How long a write is retried while the cluster is unavailable."""
PROGRESS_ROWS_MIN = 10_000
"""An import or export of fewer keys than this shows no progress bar, because it finishes quickly."""


@contextlib.contextmanager
def json_report_on_error(report: dict[str, Any], *, as_json: bool, err: bool = False) -> Iterator[None]:
    """Let the block clean up on SIGTERM and SIGHUP. If it fails and `as_json` is set, print `report` with the error
    added.
    """
    try:
        with exit_on_termination():
            yield
    except (KeyboardInterrupt, SystemExit, VaultError, OSError) as error:
        if as_json:
            reason = "interrupted" if isinstance(error, (KeyboardInterrupt, SystemExit)) else str(error)
            click.echo(json.dumps({**report, "error": reason}, indent=2), err=err)
        raise


@contextlib.contextmanager
def errors_prefixed_with(prefix: str) -> Iterator[None]:
    """Prefix the message of an UnreadableFile from the block with the operation that failed."""
    try:
        yield
    except UnreadableFile as error:
        raise UnreadableFile(f"{prefix}: {error}") from error


class ClusterAccess(NamedTuple):
    """The addresses, credentials and admin client for a cluster."""

    admin: ClusterAdmin
    addresses: list[tuple[str, int]]
    timeout_s: float
    trust: Trust | None
    token: tokens.TokenSource
    configuration: Config | None
    """The configuration with all current members, or None if the nodes were given explicitly."""


def find_cluster(options: ClusterOptions, nodes: str | None, cacert: str | None) -> ClusterAccess:
    """Find the cluster from the explicit nodes or the configuration. Raises Unavailable if it is not running."""
    if wanted := explicit_client_args(options, nodes, cacert):
        addresses, trust = nodes_or_default(**wanted)
        token = tokens.TokenSource(None)
        admin = ClusterAdmin(addresses, timeout_s=ATTEMPT_TIMEOUT_S_MAX, trust=trust, token=token)
        return ClusterAccess(admin, addresses, ATTEMPT_TIMEOUT_S_MAX, trust, token, None)
    found, addresses = discovery.endpoints(options.local_cluster().config)
    timeout_s = admin_timeout_s(found)
    token = tokens.TokenSource(None, configured_file=found.security.token_file)
    return ClusterAccess(admin_of(found, addresses), addresses, timeout_s, trust_of(found.security), token, found)


@contextlib.contextmanager
def open_store(options: ClusterOptions, nodes: str | None, cacert: str | None) -> Iterator[tuple[TransferStore, str]]:
    """Connect to the cluster, and yield its TransferStore and its id."""
    found = find_cluster(options, nodes, cacert)
    cluster_id = found.admin.members(stale=True)["cluster_id"]
    store = TransferStore(
        found.addresses,
        timeout_s=found.timeout_s,
        retry_timeout_s=RETRY_TIMEOUT_S,
        trust=found.trust,
        token=found.token,
    )
    with contextlib.closing(store):
        yield store, str(cluster_id)


def progress_bar(title: str, total: int | None, unit: str, quick: int) -> AbstractContextManager[Callable[[int], None]]:
    is_quick = total is not None and total < quick
    return nullcontext(lambda _more: None) if is_quick else progress.display(title, total, unit)
