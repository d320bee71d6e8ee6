"""What import and export have in common: the cluster, the progress, and how they end."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, nullcontext
from typing import TYPE_CHECKING, Any, NamedTuple

import click

from vaultdb.cli.connection import explicit_client_args
from vaultdb.cli.console import exit_on_termination
from vaultdb.cli.options import ADMIN_GRACE_MS, ClusterOptions, admin_of
from vaultdb.client._core.executor import ATTEMPT_TIMEOUT_S_MAX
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
"""So long a write is tried again while the cluster does not take it."""
PROGRESS_ROWS_MIN = 10_000
"""Less is done before anybody could read a line about it."""


@contextlib.contextmanager
def json_report_on_error(report: dict[str, Any], *, as_json: bool, err: bool = False) -> Iterator[None]:
    """However the block ends, it cleans up. When it fails, a program that asked for JSON gets what is `report` so far
    and the reason.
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
def errors_prefixed_with(file: str) -> Iterator[None]:
    """Faults of a file begin with its name."""
    try:
        yield
    except UnreadableFile as error:
        raise UnreadableFile(f"{file}: {error}") from error


class ClusterAccess(NamedTuple):
    """How the nodes of a cluster are asked."""

    admin: ClusterAdmin
    addresses: list[tuple[str, int]]
    timeout_s: float
    trust: Trust | None
    token: str
    configuration: Config | None
    """With all members. None: the nodes were named."""


def find_cluster(options: ClusterOptions, nodes: str | None, cacert: str | None) -> ClusterAccess:
    """The cluster that every other command finds. Raises Unavailable if none is running."""
    if wanted := explicit_client_args(options, nodes, cacert):
        addresses, trust = nodes_or_default(**wanted)
        token = tokens.find()
        admin = ClusterAdmin(addresses, timeout_s=ATTEMPT_TIMEOUT_S_MAX, trust=trust, token=token)
        return ClusterAccess(admin, addresses, ATTEMPT_TIMEOUT_S_MAX, trust, token, None)
    found, addresses = discovery.endpoints(options.local_cluster().config)
    timeout_s = (found.api.request_timeout_ms + ADMIN_GRACE_MS) / 1000
    token = tokens.find(found.security.token_file)
    return ClusterAccess(admin_of(found, addresses), addresses, timeout_s, trust_of(found.security), token, found)


@contextlib.contextmanager
def open_store(options: ClusterOptions, nodes: str | None, cacert: str | None) -> Iterator[tuple[TransferStore, str]]:
    """The cluster, and its id."""
    found = find_cluster(options, nodes, cacert)
    cluster_id = found.admin.members(stale=True)["cluster_id"]
    store = TransferStore(
        found.addresses, timeout_s=found.timeout_s, patience_s=RETRY_TIMEOUT_S, trust=found.trust, token=found.token
    )
    with contextlib.closing(store):
        yield store, str(cluster_id)


def progress_bar(title: str, total: int | None, unit: str, quick: int) -> AbstractContextManager[Callable[[int], None]]:
    is_quick = total is not None and total < quick
    return nullcontext(lambda _more: None) if is_quick else progress.display(title, total, unit)
