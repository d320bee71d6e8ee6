"""Builds the tables that commands print. Addresses are wrapped in `Text`, because rich would read IPv6 brackets as
markup.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Any

from rich.table import Table
from rich.text import Text

from vaultdb import limits
from vaultdb.cluster.view import ClusterView, member_role
from vaultdb.config import Config
from vaultdb.health.findings import duration
from vaultdb.health.status_model import ProcessStatus
from vaultdb.net import hosts

_ROLE_STYLES = {"leader": "bold green", "follower": "green", "down": "red", "failed": "bold red"}
_WHOLE_URL = len("http://127.0.0.1:11000")
_LIMIT_UNITS = {"reads": "reads/s", "writes": "writes/s", "written_bytes": "written B/s", "connections": "connections"}
_MEMBER_STYLES = {"voter": "green", "learner": "cyan", "spare": "cyan"}


def endpoints(config: Config, without_redis: Collection[str] = ()) -> Table:
    table = Table(title=f"VaultDB cluster {config.cluster.name!r}", title_justify="left")
    for heading in ("node", "http", "peers", "redis"):
        table.add_column(heading)
    for node in config.nodes:
        native = "unavailable" if node.name in without_redis else hosts.with_port(node.host, node.native_port)
        table.add_row(node.name, Text(config.url_of(node)), Text(node.peer_address), Text(native))
    table.add_row("monitor", Text(config.monitor_url), "", "")
    return table


def nodes(view: ClusterView) -> Table:
    table = Table(show_edge=False, pad_edge=False)
    table.add_column("node", overflow="fold")
    is_short = all(len(node.node.http_url) <= _WHOLE_URL for node in view.nodes)
    table.add_column("http", overflow="fold", no_wrap=is_short)  # a wrapped address cannot be copied
    table.add_column("role", no_wrap=not is_short)
    for heading in ("term", "commit", "applied"):
        table.add_column(heading, justify="right", no_wrap=True)
    learners = view.learners
    for node in view.nodes:
        numbers = map(_cell, node.progress.values())
        style = _ROLE_STYLES.get(node.role if node.not_ready_reason is None else "", "yellow")
        activity = node.activity
        if kind := learners.get(node.node.id):
            activity = activity.replace("follower", kind) if "follower" in activity else f"{kind}, {activity}"
        table.add_row(node.node.name, Text(node.node.http_url), f"[{style}]{activity}[/]", *numbers)
    return table


def processes(view: ClusterView) -> Table:
    """Return the table of all processes. It fits into 80 columns; only the node's name may wrap."""
    table = Table(show_edge=False, pad_edge=False)
    table.add_column("node", overflow="fold")
    for heading in ("process", "state"):
        table.add_column(heading, no_wrap=True)
    for heading in ("pid", "uptime", "restarts", "memory", "cpu"):
        table.add_column(heading, justify="right", no_wrap=True)
    for node in view.nodes:
        for process in node.observation.processes:
            table.add_row(node.node.name, *_process_cells(process))
    return table


def total_memory(view: ClusterView) -> str:
    total = sum(process.memory_bytes or 0 for node in view.nodes for process in node.observation.processes)
    return f"memory of all processes: {total / limits.MIB:.0f} MiB (proportional)"


def members(document: dict[str, Any]) -> Table:
    """Return a table for the reply of /cluster/members."""
    table = Table(show_edge=False, pad_edge=False)
    for heading in ("id", "node", "http", "role", "reached"):
        table.add_column(heading, justify="right" if heading == "id" else "left", overflow="fold")
    for heading in ("match", "state", "caught up"):
        table.add_column(heading, justify="right", no_wrap=True)
    for row in document["members"]:
        leads = row["id"] == document["leader"]
        kind = member_role(row)
        role = "[bold green]leader[/]" if leads else f"[{_MEMBER_STYLES.get(kind, 'yellow')}]{kind}[/]"
        cells = [_yes_or_no(row["connected"]), _cell(row["match_index"]), _cell(row["state"])]
        http = Text(hosts.with_port(row["host"], row["http_port"]) if row["host"] else "-")
        table.add_row(str(row["id"]), _cell(row["name"]), http, role, *cells, _yes_or_no(row["caught_up"]))
    return table


def tokens(found: Sequence[dict[str, Any]], now_ms: int) -> Table:
    """Return a table for the tokens in the reply of /auth/tokens."""
    table = _rights_table("token", "role", "reads", "writes", "may", "expires")
    for token, limit_cells in zip(found, _with_limits(table, found), strict=True):
        left_ms = token["expires_ms"] - now_ms
        expires = "never" if not token["expires_ms"] else f"in {duration(left_ms / 1000)}" if left_ms > 0 else "expired"
        table.add_row(token["name"], token["role"] or "", *_rights(token), expires, *limit_cells)
    return table


def roles(found: Sequence[dict[str, Any]]) -> Table:
    """Return a table for the roles in the reply of /auth/roles."""
    table = _rights_table("role", "reads", "writes", "may")
    for role, limit_cells in zip(found, _with_limits(table, found), strict=True):
        table.add_row(role["name"], *_rights(role), *limit_cells)
    return table


def _rights_table(*headings: str) -> Table:
    table = Table(show_edge=False, pad_edge=False)
    for heading in headings:
        table.add_column(heading, overflow="fold")
    return table


def _rights(row: dict[str, Any]) -> list[Text]:
    prefixes = [Text(", ".join(prefix or "every key" for prefix in row[what])) for what in ("read", "write")]
    purges = [f"purge {prefix or 'every key'}" for prefix in row.get("purge", ())]
    return [*prefixes, Text(", ".join([*row["may"], *purges]))]


def limits_text(values: dict[str, Any]) -> str:
    """Describe the limits of a token or role, or return "" if it has none."""
    return ", ".join(f"{values[name]:,} {unit}" for name, unit in _LIMIT_UNITS.items() if values.get(name) is not None)


def _with_limits(table: Table, rows: Sequence[dict[str, Any]]) -> list[list[str]]:
    """Add a "limits" column to `table` if any of the tokens or roles in `rows` has limits. Return the cells to append
    to each row: one cell if the column was added, and otherwise none.
    """
    if not any("limits" in row for row in rows):
        return [[] for _ in rows]
    table.add_column("limits", overflow="fold")
    return [[limits_text(row.get("limits", {}))] for row in rows]


def versions(document: dict[str, Any]) -> Table:
    """Return a table for the reply of /cluster/version. It shows the newest format versions that each member supports,
    and the versions that the cluster uses.
    """
    table = Table(show_edge=False, pad_edge=False)
    for heading in ("node", "release", *document["in_use"]):
        table.add_column(heading)
    for row in document["members"]:
        newest = row["newest"] or {}
        cells = [_cell(newest.get(name)) for name in document["in_use"]]
        table.add_row(_cell(row["name"] or row["id"]), _cell(row["release"]), *cells)
    table.add_row("in use", "", *map(str, document["in_use"].values()))
    return table


def _yes_or_no(value: bool | None) -> str:
    return "-" if value is None else "yes" if value else "no"


def _process_cells(process: ProcessStatus) -> list[str]:
    return [
        process.name,
        str(process.state),
        _cell(process.pid),
        duration(process.uptime_s or 0),
        _cell(process.restarts),
        f"{(process.memory_bytes or 0) / limits.MIB:.1f} MiB",
        f"{process.cpu_percent or 0:.0f} %",
    ]


def _cell(value: object) -> str:
    return "-" if value is None else str(value)
