"""Reads keys from an archive for `export --archive` and `revert --archive`."""

from __future__ import annotations

import contextlib
from collections.abc import Iterable, Iterator
from datetime import datetime
from typing import TYPE_CHECKING

import click

from vaultdb.cli.console import exit_on_termination
from vaultdb.cli.options import ClusterOptions
from vaultdb.cli.transfer import common
from vaultdb.client._core import revert
from vaultdb.client.values import Difference, Entry, RevertPreview
from vaultdb.errors import ConfigInvalid, Unavailable
from vaultdb.maintenance import progress
from vaultdb.maintenance.archive.undo import ArchivedKey, archived_keys

if TYPE_CHECKING:
    from vaultdb.client.blocking import Client


@contextlib.contextmanager
def exported(
    options: ClusterOptions, nodes: str | None, cacert: str | None, archive: str, timeline: str | None,
    moment: int | datetime | None, prefix: str,
) -> Iterator[tuple[int, Iterator[tuple[str, bytes]]]]:  # fmt: skip
    """Read the keys under `prefix` from an archive, as of the revision or time `moment`. Yield that revision and an
    iterator of (key, value) pairs, which leaves out values that were purged later. The cluster need not be running.
    """

    def rows() -> Iterator[tuple[str, bytes]]:
        for one in keys:
            if keys.is_purged(one):
                _warn(f"{one.key!r} was purged later, so it is left out")
            else:
                yield one.key, one.value

    with contextlib.ExitStack() as resources:
        store = None
        try:
            store, _ = resources.enter_context(common.open_store(options, nodes, cacert))
        except (Unavailable, ConfigInvalid) as error:
            _warn(f"only the purges that are in the archive are respected, because the cluster is not there: {error}")
        keys = resources.enter_context(archived_keys(archive, timeline, moment, prefix, store, _warn))
        yield keys.revision, rows()


def preview_revert(
    client: Client[bytes], options: ClusterOptions, nodes: str | None, cacert: str | None, archive: str,
    timeline: str | None, moment: int | datetime, prefix: str,
) -> RevertPreview[bytes]:  # fmt: skip
    """Return the changes that would restore the keys under `prefix` to their archived state at `moment`. A key whose
    archived value was purged later is left unchanged.
    """
    differences, had_ttl = [], []
    with (
        exit_on_termination(),
        common.open_store(options, nodes, cacert) as (store, _),
        archived_keys(archive, timeline, moment, prefix, store, _warn) as keys,
        progress.display("compare", None, "keys") as advance,
    ):
        for then, now in list(_differing(keys, client.scan(prefix))):  # a scan expires if it is read slowly
            advance(1)
            if then is not None and keys.is_purged(then):
                _warn(f"{now.key!r} was purged later, so it stays as it is")
                continue
            before = Entry(now.key, None, 0) if then is None else Entry(now.key, then.value, then.revision)
            differences.append(Difference(now.key, before, now, now.value is not None and store.is_bound(now.key)))
            if then is not None and then.is_bound:
                had_ttl.append(now.key)
    return revert.checked_preview(differences, had_ttl)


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
