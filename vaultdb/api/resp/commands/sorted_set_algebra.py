"""Unions, intersections and differences of sorted sets. An input may also be a set, whose scores count as 1."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable
from functools import partial

from vaultdb.api.resp.arguments import Arguments, Options, counted_keys, parse_double, parse_integer
from vaultdb.api.resp.command import KeyCommand
from vaultdb.api.resp.commands.sets import count_common, parse_limit
from vaultdb.api.resp.datatypes.access import check_inputs, common_keys, difference, in_order, open_inputs, paced
from vaultdb.api.resp.datatypes.sorted_set import Scored, decode_score, scored_reply, store_sorted_set
from vaultdb.api.resp.replies import SYNTAX, CommandError, Reply
from vaultdb.api.resp.txn.buffer import TxnBuffer
from vaultdb.btree.tree import Tree

_Aggregate = Callable[[float, float], float]
_Operation = Callable[[list[Tree], list[float], _Aggregate], Iterable[Scored]]
"""Takes the members of each input, their weights, and the function that combines two scores."""
_BAD_WEIGHT = "ERR weight value is not a float"


def _or_zero(number: float) -> float:
    return 0.0 if math.isnan(number) else number


_AGGREGATES: dict[bytes, _Aggregate] = {b"SUM": lambda one, other: _or_zero(one + other), b"MIN": min, b"MAX": max}


def _score(value: bytes | None) -> float:
    return decode_score(value) if value else 1.0


def _weighted(trees: list[Tree], weights: list[float]) -> list[tuple[Tree, float]]:
    """Return the inputs, beginning with the shortest. Redis adds in this order, which affects the rounding."""
    order = in_order(trees[0].source, ((len(tree), at) for at, tree in enumerate(trees)))
    return [(trees[at], weights[at]) for _, at in order]


def _union(trees: list[Tree], weights: list[float], aggregate: _Aggregate) -> Iterable[Scored]:
    check_inputs(trees)
    scores: dict[bytes, float] = {}
    for tree, weight in paced(trees[0].source, _weighted(trees, weights)):
        for member, value in tree.items():
            score = _or_zero(weight * _score(value))
            scores[member] = aggregate(scores[member], score) if member in scores else score
    return scores.items()


def _intersection(trees: list[Tree], weights: list[float], aggregate: _Aggregate) -> Iterable[Scored]:
    (first, first_weight), *others = _weighted(trees, weights)
    check_inputs([first])
    for member in common_keys(trees):
        first.source.checkpoint()
        score = _or_zero(first_weight * _score(first.get(member)))
        for tree, weight in paced(first.source, others):
            score = aggregate(score, weight * _score(tree.get(member)))
        yield member, score


def _difference(trees: list[Tree], _: list[float], __: _Aggregate) -> Iterable[Scored]:
    return ((member, _score(value)) for member, value in difference(trees).items())


def _open_inputs(name: str, buffer: TxnBuffer, arguments: Arguments) -> tuple[list[Tree], Options]:
    count = parse_integer(arguments[0])
    if count < 1:
        raise CommandError(f"ERR at least 1 input key is needed for '{name}' command")
    if count >= len(arguments):
        raise CommandError(SYNTAX)
    return open_inputs(buffer, counted_keys(arguments), "zset", "set"), Options(arguments[1 + count :])


def _combine(name: str, operation: _Operation, buffer: TxnBuffer, arguments: Arguments) -> Reply:
    stores, is_weighted = name.endswith("store"), operation is not _difference
    trees, options = _open_inputs(name, buffer, arguments[1:] if stores else arguments)
    weights, aggregate, with_scores = [1.0] * len(trees), _AGGREGATES[b"SUM"], False
    for option in options.names():
        if option == b"WEIGHTS" and is_weighted and len(options) >= len(trees):
            weights = [parse_double(options.value(), _BAD_WEIGHT) for _ in paced(trees[0].source, trees)]
        elif option == b"AGGREGATE" and is_weighted and (choice := options.value().upper()) in _AGGREGATES:
            aggregate = _AGGREGATES[choice]
        elif option == b"WITHSCORES" and not stores:
            with_scores = True
        else:
            raise CommandError(SYNTAX)
    items = operation(trees, weights, aggregate)
    if stores:
        return store_sorted_set(buffer, arguments[0], items)
    ordered = in_order(trees[0].source, ((score, member) for member, score in items))
    return scored_reply(((member, score) for score, member in ordered), with_scores)


def _zintercard(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    trees, options = _open_inputs("zintercard", buffer, arguments)
    return count_common(trees, parse_limit(options))


_command = partial(KeyCommand, group="sorted-set", find_keys=counted_keys)


def _both_forms(name: str, result: str, operation: _Operation, options: str = "") -> tuple[KeyCommand, KeyCommand]:
    return (
        _command(f"{name} numkeys key+ {options} [WITHSCORES]", f"Get the {result} of sorted sets",
            partial(_combine, name, operation)),
        _command(f"{name}store destination numkeys key+ {options}", f"Store the {result} of sorted sets",
            partial(_combine, f"{name}store", operation), writes=True,
            find_keys=lambda arguments: [arguments[0], *counted_keys(arguments[1:])]),
    )  # fmt: skip


_WEIGHTED = "[WEIGHTS weight+] [AGGREGATE (SUM | MIN | MAX)]"

COMMANDS = (
    *_both_forms("zunion", "union", _union, _WEIGHTED),
    *_both_forms("zinter", "intersection", _intersection, _WEIGHTED),
    *_both_forms("zdiff", "difference", _difference),
    _command("zintercard numkeys key+ [LIMIT limit]", "Count the members of an intersection", _zintercard),
)
