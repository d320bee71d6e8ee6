"""The client's calls for retention rules and purges. All are safe to repeat. This module does no I/O."""

from __future__ import annotations

from typing import Any

from vaultdb.client._core.calls import ClientCalls
from vaultdb.client._core.requests import (
    Duration,
    HistoryRequest,
    NodeReply,
    boundary_of,
    integer_of,
    key_of,
    seconds_of,
)
from vaultdb.client._core.sending.executor import RetryBudget
from vaultdb.client._core.steps import Steps
from vaultdb.client.values import RetentionRule
from vaultdb.errors import NotFound, Undecided

_ROUTE = "/retention"


def rules(calls: ClientCalls[Any]) -> Steps[list[RetentionRule]]:
    document: Any = (yield from calls.read(HistoryRequest(_ROUTE, {}))).result
    return [
        RetentionRule(row["prefix"], None if row["age_ms"] is None else row["age_ms"] / 1000, row["count"])
        for row in document["rules"]
    ]


def set_rule(calls: ClientCalls[Any], prefix: str, age_s: Duration | None, count: int | None) -> Steps[NodeReply]:
    query: dict[str, str | int] = {"prefix": boundary_of("a prefix", prefix)}
    if age_s is not None:
        query["age_ms"] = round(1000 * seconds_of("age_s", age_s))
    if count is not None:
        query["count"] = integer_of("count must be a positive integer", count, least=1)
    return calls.read(HistoryRequest(_ROUTE, query, method="PUT"))


def remove_rule(calls: ClientCalls[Any], prefix: str) -> Steps[None]:
    """Remove the rule for `prefix`. Raises NotFound only if it did not exist beforehand, because a retry after a lost
    reply also finds no rule.
    """
    removal, budget = (
        HistoryRequest(_ROUTE, {"prefix": boundary_of("a prefix", prefix)}, method="DELETE"),
        RetryBudget(calls.executor, calls.timeout_s),
    )
    before: Any = (yield from calls.executor.read_with_node(HistoryRequest(_ROUTE, {}), budget))[0].result
    try:
        yield from calls.executor.read_with_node(removal, budget)
    except (NotFound, Undecided) as error:
        if not isinstance(refusal := error.__cause__ if isinstance(error, Undecided) else error, NotFound):
            raise
        if all(rule["prefix"] != prefix for rule in before["rules"]):
            raise refusal from None


def purge(calls: ClientCalls[Any], key: str) -> Steps[NodeReply]:
    return calls.read(HistoryRequest("/history", {"key": key_of(key)}, method="DELETE"))
