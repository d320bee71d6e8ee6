"""Reads keys from an archive for `export --archive` and `revert --archive`."""

from __future__ import annotations

import contextlib
from collections.abc import Iterable, Iterator
from datetime import datetime
from typing import TYPE_CHECKING

import click

from vaultdb.cli.connection import explicit_client_args
from vaultdb.cli.console import exit_on_termination
from vaultdb.cli.options import ClusterOptions
from vaultdb.cli.transfer import common
from vaultdb.client._core.revisions import revert
from vaultdb.client.environment import nodes_or_default
from vaultdb.client.values import Difference, Entry, RevertPreview
from vaultdb.errors import ConfigInvalid, Unavailable
from vaultdb.files.records import ExportedPart
from vaultdb.maintenance import progress
from vaultdb.maintenance.archive.undo import ArchivedKey, archived_keys
from vaultdb.net import hosts

if TYPE_CHECKING:
    from vaultdb.client.blocking import Client

_CONNECT_TIMEOUT_S = 1.0


@contextlib.contextmanager
def exported(
    options: ClusterOptions, nodes: str | None, cacert: str | None, archive: str, timeline: str | None,
    moment: int | datetime | None, prefix: str,
) -> Iterator[tuple[int, Iterator[tuple[str, bytes]]]]:  # fmt: skip
    """Read the keys under `prefix` from an archive, as of the revision or time `moment`. Yield that revision and an
    iterator of (key, value) pairs, which leaves out values that were purged later. A marked string has its part in
    place of the value. The cluster need not be running.
    """

    def rows() -> Iterator[tuple[str, bytes]]:
        for one in keys:
            if keys.is_purged(one):
                _warn(f"{one.key!r} was purged later, so it is left out")
            else:
                yield one.key, ExportedPart.of_string(one.value) if one.is_marked else one.value

    with contextlib.ExitStack() as resources:
        store = None
        try:
            store, _ = resources.enter_context(common.open_store(options, nodes, cacert))
        except (Unavailable, ConfigInvalid) as error:
            if running := _running_node(options, nodes, cacert):
                raise Unavailable(
                    f"cannot ask {running} which purged values to leave out of the export. Check the node and your"
                    f" token, or stop the cluster to apply only the purges recorded in the archive. Cause: {error}"
                ) from error
            _warn(f"the cluster cannot be reached, so only the purges recorded in the archive are applied: {error}")
        keys = resources.enter_context(archived_keys(archive, timeline, moment, prefix, store, _warn))
        yield keys.revision, rows()


def _running_node(options: ClusterOptions, nodes: str | None, cacert: str | None) -> str | None:
    """Return the address of a node that accepts connections, or None if there is none."""
    with contextlib.suppress(ConfigInvalid):
        if explicit := explicit_client_args(options, nodes, cacert):
            addresses, _ = nodes_or_default(**explicit)
        else:
            addresses = [(node.host, node.http_port) for node in options.local_cluster().config.nodes]
        for host, port in addresses:
            if hosts.accepts_connections(host, port, _CONNECT_TIMEOUT_S):
                return hosts.with_port(host, port)
    return None


def preview_revert(
    client: Client[bytes], options: ClusterOptions, nodes: str | None, cacert: str | None, archive: str,
    timeline: str | None, moment: int | datetime, prefix: str,
) -> RevertPreview[bytes]:  # fmt: skip
    """Return the changes that would restore the keys under `prefix` to their archived state at `moment`. A key whose
    archived value was purged later is left unchanged.
    """
    differences, had_ttl, strings = [], [], set()
    with (
        exit_on_termination(),
        common.open_store(options, nodes, cacert) as (store, _),
        archived_keys(archive, timeline, moment, prefix, store, _warn) as keys,
        progress.display("compare", None, "keys") as advance,
    ):
        for then, now in list(_differing(keys, client.scan(prefix))):  # a scan expires if it is read slowly
            advance(1)
            if then is not None and keys.is_purged(then):
                _warn(f"{now.key!r} was purged later, so it is not reverted")
                continue
            before = Entry(now.key, None, 0) if then is None else Entry(now.key, then.value, then.revision)
            differences.append(Difference(now.key, before, now, now.value is not None and store.is_bound(now.key)))
            if then is not None and then.is_bound:
                had_ttl.append(now.key)
            if then is not None and then.is_marked:
                strings.add(now.key)
    return revert.checked_preview(differences, had_ttl, strings)


def _differing(
    archived: Iterable[ArchivedKey], current: Iterator[Entry[bytes]]
) -> Iterator[tuple[ArchivedKey | None, Entry[bytes]]]:
    """Merge two sequences that are sorted by key, and yield both states of each key whose values differ."""
    now = next(current, None)
    for then in archived:
        while now is not None and _raw(now.key) < _raw(then.key):
            yield None, now
            now = next(current, None)
        if now is None or now.key != then.key:
            yield then, Entry(then.key, None, 0)
            continue
        if now.value != then.value:
            yield then, now
        now = next(current, None)
    while now is not None:
        yield None, now
        now = next(current, None)


def _raw(key: str) -> bytes:
    return key.encode(errors="surrogateescape")


def _warn(message: str) -> None:
    click.echo(f"Warning: {message}.", err=True)
