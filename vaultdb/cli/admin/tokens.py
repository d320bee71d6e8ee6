"""The `token` and `role` commands, which manage access control."""

from __future__ import annotations

import json
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import click
from rich.console import Console

from vaultdb import limits
from vaultdb.cli.console import DescribedGroup
from vaultdb.cli.durations import Duration
from vaultdb.cli.options import ClusterOptions, cluster_options
from vaultdb.cli.paths import PATH
from vaultdb.cluster import tables
from vaultdb.net import tokens
from vaultdb.runtime import clock

_RIGHTS = ("members", "backup", "tokens", "metrics", "archive")
_JOIN = "join"
"""The right to add a node to the cluster. It can be given to a token, but not to a role. A token with this right can be
used only once.
"""
_LIMITS = {
    "--reads": "Keys read per second",
    "--writes": "Keys written per second",
    "--written-bytes": "Bytes written per second",
    "--connections": "Open connections",
}
_NO_LIMIT = "none"

_read = click.option(
    "--read",
    metavar="PREFIX",
    multiple=True,
    help="Allow reading keys that start with PREFIX ('' for all); repeatable.",
)
_write = click.option(
    "--write", metavar="PREFIX", multiple=True, help="Allow writing keys that start with PREFIX; repeatable."
)
_purge = click.option(
    "--purge",
    metavar="PREFIX",
    multiple=True,
    help="Allow purging the history of keys that start with PREFIX; repeatable.",
)


class _Limit(click.ParamType[int | str]):
    """A whole number, or the word none."""

    name = "limit"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> int | str:
        if value == _NO_LIMIT:
            return _NO_LIMIT
        if not (value.isascii() and value.isdigit() and len(value) < 20 and int(value) <= limits.TOKEN_LIMIT_MAX):
            self.fail(
                f"{value!r} is not a valid limit; use a whole number up to {limits.TOKEN_LIMIT_MAX}, or {_NO_LIMIT}",
                param,
                ctx,
            )
        return int(value)


def _limit_options(command: Callable[..., None]) -> Callable[..., None]:
    for name, meaning in reversed(_LIMITS.items()):
        command = click.option(name, type=_Limit(), metavar="N", help=f"{meaning} on each node, or none.")(command)
    return command


def _limit_changes(given: dict[str, int | str | None]) -> dict[str, int | str | None]:
    """Convert the limit options that the user gave, such as --reads, to the body of a request that changes those
    limits. Raises UsageError if no such option was given.
    """
    changes = {name: None if value == _NO_LIMIT else value for name, value in given.items() if value is not None}
    if not changes:
        raise click.UsageError(f"Specify at least one of {', '.join(_LIMITS)}.")
    return changes


def _report_limits(subject: str, result: dict[str, Any], *, err: bool = False) -> None:
    text = tables.limits_text(result["limits"])
    click.echo(f"{subject} is limited to {text} on each node." if text else f"{subject} has no limits.", err=err)


@click.group("token", cls=DescribedGroup)
def token() -> None:
    """Create, list, limit and revoke access tokens."""


@token.command("create")
@cluster_options
@click.argument("name", metavar="NAME")
@_read
@_write
@_purge
@click.option("--may", type=click.Choice((*_RIGHTS, _JOIN)), multiple=True, help="Allow this action; repeatable.")
@click.option("--role", metavar="ROLE", help="Use the current rights of this role, instead of rights of its own.")
@click.option(
    "--days",
    "ttl_s",
    type=Duration("d"),
    metavar="N",
    help="Let the token expire after N days, or a duration such as 12h; default: never, or an hour with --may join.",
)
@click.option("--file", type=PATH, metavar="FILE", help="Write the token to FILE, which only you can read.")
def create(
    options: ClusterOptions, name: str, read: tuple[str, ...], write: tuple[str, ...], may: tuple[str, ...],
    role: str | None, purge: tuple[str, ...], ttl_s: float | None, file: Path | None,
) -> None:  # fmt: skip
    """Create a token and print it. It cannot be shown again, because the cluster stores only its hash."""
    wanted: dict[str, Any] = {"name": name, "role": role, "read": read, "write": write, "may": may}
    if purge:  # nodes of release 0.2.0 refuse the field
        wanted["purge"] = purge
    if ttl_s is not None:
        wanted["ttl_ms"] = round(1000 * ttl_s)
    _, admin = options.connect()
    if file is None:
        created = admin.create_token(wanted)
        click.echo(created["token"])
    else:
        with tokens.new_file(file) as kept:  # open the file first, so that no token is created that cannot be saved
            created = admin.create_token(wanted)
            kept.write(created["token"] + "\n")
        click.echo(f"Wrote the token {name} to {file}. To let programs use it, set VAULTDB_TOKEN_FILE={file}.")
    # The caller's own expiry and limits may have capped those of the new token. Scripts capture standard output.
    if created["expires_ms"] and created["expires_ms"] - created["created_ms"] != wanted.get("ttl_ms"):
        expiry = datetime.fromtimestamp(created["expires_ms"] / 1000, UTC)
        reason = "" if _JOIN in may else ", together with the token that created it"
        click.echo(f"The token {name} expires at {expiry:%Y-%m-%d %H:%M:%S} UTC{reason}.", err=True)
    if created.get("limits"):
        _report_limits(f"The token {name}", created, err=True)


@token.command("list")
@cluster_options
@click.option("--json", "as_json", is_flag=True, help="Machine-readable.")
def list_tokens(options: ClusterOptions, as_json: bool) -> None:
    """Show the names and rights of all tokens, but not the tokens themselves."""
    _, admin = options.connect()
    found = admin.tokens()["tokens"]
    if as_json:
        click.echo(json.dumps(found, indent=2))
    else:
        Console().print(tables.tokens(found, clock.wall_ms()))


@token.command("limit")
@cluster_options
@click.argument("name", metavar="NAME")
@_limit_options
def limit_token(options: ClusterOptions, name: str, **given: int | str | None) -> None:
    """Set a token's rate and connection limits. Limits that you omit are unchanged."""
    changes = _limit_changes(given)
    _, admin = options.connect()
    _report_limits(f"The token {name}", admin.limit_token(name, changes))


@token.command("revoke")
@cluster_options
@click.argument("name", metavar="NAME")
def revoke(options: ClusterOptions, name: str) -> None:
    """Revoke a token immediately on all nodes."""
    _, admin = options.connect()
    admin.revoke_token(name)
    click.echo(f"Revoked the token {name}.")


@click.group("role", cls=DescribedGroup)
def role() -> None:
    """Set, list, limit and delete roles. A role is a set of rights that several tokens share."""


@role.command("set")
@cluster_options
@click.argument("name", metavar="NAME")
@_read
@_write
@_purge
@click.option("--may", type=click.Choice(_RIGHTS), multiple=True, help="Allow this action; repeatable.")
def set_role(
    options: ClusterOptions, name: str, read: tuple[str, ...], write: tuple[str, ...], may: tuple[str, ...],
    purge: tuple[str, ...],
) -> None:  # fmt: skip
    """Set the rights of a role and its tokens, effective immediately."""
    _, admin = options.connect()
    result = admin.set_role(name, {"read": read, "write": write, "may": may} | ({"purge": purge} if purge else {}))
    click.echo(f"Set the role {name}.")
    if result.get("limits"):
        _report_limits(f"Each token with the role {name}", result, err=True)


@role.command("list")
@cluster_options
@click.option("--json", "as_json", is_flag=True, help="Machine-readable.")
def list_roles(options: ClusterOptions, as_json: bool) -> None:
    """Show all roles and their rights."""
    _, admin = options.connect()
    found = admin.roles()["roles"]
    if as_json:
        click.echo(json.dumps(found, indent=2))
    else:
        Console().print(tables.roles(found))


@role.command("limit")
@cluster_options
@click.argument("name", metavar="NAME")
@_limit_options
def limit_role(options: ClusterOptions, name: str, **given: int | str | None) -> None:
    """Set default limits for each token that has this role."""
    changes = _limit_changes(given)
    _, admin = options.connect()
    _report_limits(f"Each token with the role {name}", admin.limit_role(name, changes))


@role.command("delete")
@cluster_options
@click.argument("name", metavar="NAME")
def delete_role(options: ClusterOptions, name: str) -> None:
    """Delete a role that no token uses."""
    _, admin = options.connect()
    admin.delete_role(name)
    click.echo(f"Deleted the role {name}.")


COMMANDS = (token, role)
