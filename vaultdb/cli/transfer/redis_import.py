"""The command `import-redis`. Its implementation is imported on demand."""

from __future__ import annotations

import sys

import click

from vaultdb.cli.connection import node_options
from vaultdb.cli.options import ClusterOptions, cluster_options


@click.command("import-redis")
@cluster_options
@node_options
@click.argument("url", metavar="URL")
@click.option("--match", "pattern", metavar="PATTERN", default="*", help="Copy only these keys, such as 'orders:*'.")
@click.option("--prefix", default="", metavar="TEXT", help="Prepend TEXT to every key, to keep databases apart.")
@click.option("--overwrite", is_flag=True, help="Replace keys that have a different value in the cluster.")
@click.option("--persist-fields", is_flag=True, help="Copy expiring hash fields without their expiry time.")
@click.option("--cursor", type=str, default=0, metavar="N", help="Continue an interrupted import.")
def import_redis(
    options: ClusterOptions, nodes: str | None, cacert: str | None,
    url: str, pattern: str, prefix: str, overwrite: bool, persist_fields: bool, cursor: str,
) -> None:  # fmt: skip
    """Copy the keys of a Redis server or Redis Cluster.

    URL is its address, such as redis://localhost:6379/0, or rediss:// for TLS. Keys that cannot be copied are listed,
    and the exit status is then 1.
    """
    from vaultdb.cli.transfer import redis_copy

    with redis_copy.target(options, nodes, cacert) as target:
        is_whole = redis_copy.run(
            url, target, cursor, pattern=pattern, prefix=prefix, overwrite=overwrite, persist_fields=persist_fields
        )
    sys.exit(0 if is_whole else 1)


COMMANDS = (import_redis,)
