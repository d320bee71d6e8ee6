"""The implementation of `vaultdb import-redis`."""

from __future__ import annotations

import contextlib
from collections import Counter
from collections.abc import Iterator
from typing import Any

import click

from vaultdb.cli import output
from vaultdb.cli.options import ClusterOptions
from vaultdb.cli.transfer import common
from vaultdb.errors import Unavailable
from vaultdb.files import redis_import, redis_source
from vaultdb.files.redis_client import RedisAddress, RedisClient, address_of
from vaultdb.files.redis_import import ImportTarget
from vaultdb.maintenance import progress
from vaultdb.net.tls import Trust

_PARTS_PER_REPORT = 10
_CHANGED = "the source has restarted, changed its role or moved hash slots"


@contextlib.contextmanager
def target(options: ClusterOptions, nodes: str | None, cacert: str | None) -> Iterator[ImportTarget]:
    """Connect to the cluster through its Redis protocol ports. Raises Unavailable."""
    access = common.find_cluster(options, nodes, cacert)
    if access.configuration is not None:
        found = [(node.host, node.native_port) for node in access.configuration.nodes]
    else:
        members = access.admin.members(stale=True)["members"]
        found = [(host, _native_port(host, port, members)) for host, port in access.addresses]
    addresses = [RedisAddress(host, port) for host, port in found]
    with contextlib.closing(ImportTarget(addresses, access.trust, access.token)) as cluster:
        yield cluster


def _native_port(host: str, http_port: int, members: list[dict[str, Any]]) -> int:
    """Return the Redis protocol ("native") port of a node. If the cluster knows the node under another host name, the
    node is matched by its HTTP port.
    """
    same = [one for one in members if one["http_port"] == http_port]
    return int(next((one for one in same if one["host"] == host), (same or members)[0])["native_port"])


def run(
    url: str, cluster: ImportTarget, begin: str, *, pattern: str, prefix: str, overwrite: bool, persist_fields: bool
) -> bool:
    """Copy the keys from the Redis server at `url`. Return True if all were copied, and False if some were skipped.
    `begin` is "0", or the cursor that an interrupted import printed. Raises Unavailable if keys may have been missed.
    """
    address, trust = address_of(url)
    before = redis_source.inspect(address, trust)
    rest, cursor = _remaining(before, begin)
    if before.may_be_migrating:
        warning = "a migrating hash slot could hide keys; to check for one, allow CLUSTER NODES and CLUSTER INFO"
        click.echo(f"Warning: {warning}.", err=True)
    if before.is_replica:
        click.echo(f"{address} is a replica, which may lag; waiting until it hears from its primary.", err=True)
        redis_source.wait_for_primary(address, trust)
    copied, hyperloglogs, skipped, resume_cursor = 0, 0, Counter[str](), begin
    try:
        with progress.display("import", _count(rest, trust), "keys") as advance:
            for one in rest:
                with RedisClient(one, trust=trust) as source:
                    for step in redis_import.copy(
                        source,
                        cluster,
                        pattern=pattern,
                        cursor=cursor,
                        prefix=prefix,
                        overwrite=overwrite,
                        persist_fields=persist_fields,
                        on_part=_report_part,
                    ):
                        for key, reason in step.skipped:
                            click.echo(f"left out: {output.printable(key)} ({reason})", err=True)
                            skipped[reason] += 1
                        copied += step.copied
                        hyperloglogs += step.hyperloglogs
                        resume_cursor = f"{one}/" * (len(before.addresses) > 1) + f"{step.cursor}@{before.state}"
                        advance(step.copied + len(step.skipped))
                cursor = 0
    except BaseException:
        click.echo(f"copied: {copied}; to continue, add --cursor {resume_cursor}", err=True)
        raise
    finally:
        if hyperloglogs:
            click.echo(f"HyperLogLogs copied as strings: {hyperloglogs}. VaultDB has no PFADD or PFCOUNT.", err=True)
    click.echo(f"copied: {copied}")
    for reason, count in skipped.most_common():
        click.echo(f"left out, {reason}: {count}")
    if redis_import.EXISTS in skipped:
        click.echo("To replace such keys, use --overwrite; to keep both, use --prefix.", err=True)
    if redis_import.EXPIRING_FIELDS in skipped:
        click.echo("VaultDB expires only whole keys. To copy such fields as permanent, use --persist-fields.", err=True)
    if redis_source.inspect(address, trust) != before:
        raise Unavailable(f"{_CHANGED} during the import, so keys may have been missed; run it again with --overwrite")
    return not skipped


def _report_part(key: bytes, number: int, rows: int) -> None:
    """Show the progress within a large collection, during which the count of keys stands still."""
    if not (number + 1) % _PARTS_PER_REPORT:
        click.echo(f"{output.printable(key)}: {rows:,} elements so far", err=True)


def _remaining(source: redis_source.Source, begin: str) -> tuple[list[RedisAddress], int]:
    """Return the Redis nodes that remain to be copied, and the cursor for the first one. Raises UsageError."""
    addresses, (position, _, state) = source.addresses, begin.partition("@")
    if state not in ("", source.state):
        raise click.UsageError(f"{_CHANGED} since --cursor {begin} was printed; import again without --cursor.")
    name, _, cursor = position.rpartition("/")
    names = [str(one) for one in addresses]
    if cursor.isdecimal() and name in names:
        return addresses[names.index(name) :], int(cursor)
    if cursor.isdecimal() and not name and (len(names) == 1 or cursor == "0"):
        return addresses, int(cursor)
    raise click.UsageError(
        f"--cursor {begin} is not valid for this Redis server; use the value that the interrupted import printed."
    )


def _count(addresses: list[RedisAddress], trust: Trust | None) -> int | None:
    """Return the total number of keys on these Redis nodes, or None if one of them refuses DBSIZE."""
    total = 0
    for one in addresses:
        with RedisClient(one, trust=trust) as source:
            (count,) = source.pipeline([["DBSIZE"]])
            if not isinstance(count, int):
                return None
            total += count
    return total
