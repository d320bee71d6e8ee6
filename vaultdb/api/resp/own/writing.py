"""Commands that write, each as one of the state machine, and batches. All may be carried out exactly once."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from itertools import count

from vaultdb import limits
from vaultdb.api.node.node import Node
from vaultdb.api.requests import actions, batches, conditions, single
from vaultdb.api.requests.batches import Item, Outcome
from vaultdb.api.requests.once import Once, session_of
from vaultdb.api.requests.results import WriteResult
from vaultdb.api.requests.single import lease_of, shown_lease
from vaultdb.api.resp.arguments import Arguments
from vaultdb.api.resp.own import grammar
from vaultdb.api.resp.own.failures import failure, own_command
from vaultdb.api.resp.own.grammar import RANGE, RANGE_USAGE, Words
from vaultdb.api.resp.plans import Change
from vaultdb.api.resp.replies import Raw, Reply
from vaultdb.api.resp.session import Session
from vaultdb.errors import BadRequest, VaultError, shown
from vaultdb.kv import commands


def _revision(result: WriteResult) -> Reply:
    return result.revision


# One operation.


def _single(verb: bytes, arguments: Arguments) -> Change:
    words = Words(arguments)
    operation, if_revision = grammar.behind(verb, words)
    words.end()
    kind, key = operation[:2]
    answer = _ANSWERS[kind]
    if if_revision is None:
        return Change(single.alone(operation), answer)
    demanded = (  # as the headers of HTTP have it, so that a retry may come there
        commands.compare_revision(key, if_revision) if if_revision else commands.compare_exists(key, False)
    )
    command = conditions.guarded([demanded], operation, key)
    return Change(command, lambda result: answer(conditions.settled(result, key)))


_ANSWERS: dict[int, Callable[[WriteResult], Reply]] = {
    commands.PUT: _revision,
    commands.DELETE: lambda result: [result.revision, result.keys],
    commands.INCREMENT: lambda result: [result.revision, result.body],
}


def _put_many(arguments: Arguments) -> Change:
    if len(arguments) % 2:
        raise BadRequest("the last key has no value")
    return Change(commands.put(zip(arguments[::2], arguments[1::2], strict=True)), _revision)


# Many operations.


def _transact(arguments: Arguments) -> Change:
    if (puts := grammar.only_puts(arguments)) is not None:
        return Change(puts, partial(_all_put, len(puts[2])))
    command = grammar.transaction(Words(arguments))

    def answer(result: WriteResult) -> Reply:
        held, results = result.body
        told = zip(command[2] if held else command[3], results, strict=True)
        return [result.revision, int(held), *(result.revision if op[0] == commands.PUT else one for op, one in told)]

    return Change(command, answer)


def _all_put(count: int, result: WriteResult) -> Reply:
    """The same for so many puts and nothing else."""
    revision = b":%d\r\n" % result.revision
    return Raw(b"*%d\r\n%b:1\r\n%b" % (2 + count, revision, count * revision))


async def carry_out_batch(node: Node, session: Session, arguments: Arguments, once: Once | None = None) -> Reply:
    pairs = grammar.plain_puts(arguments, limits.BATCH_OPERATIONS_MAX)
    if pairs is not None:
        items: list[Item] = [(commands.PUT, pair[0], None, [commands.PUT, [*pair]]) for pair in pairs]
    else:
        words = Words(arguments)
        items = list(grammar.each("operations", words, _item, limits.BATCH_OPERATIONS_MAX))
        words.end()
    if once is not None:
        once.nth(len(items) - 1)  # the longest name of all
    outcomes = await batches.carry_out(node, items, once)
    revisions = [one.revision for one in outcomes if isinstance(one, WriteResult)]
    revision = max(revisions, default=0)
    session.revision = max(session.revision, revision)
    if pairs is not None and len(revisions) == len(items):  # the usual case
        return Raw(b"*%d\r\n:%d\r\n%b" % (1 + len(items), revision, b"".join([b":%d\r\n" % one for one in revisions])))
    return [revision, *map(_of_item, count(), items, outcomes)]


def _item(words: Words) -> Item:
    return batches.item_of(*grammar.operation(words))


def _of_item(place: int, item: Item, outcome: Outcome) -> Reply:
    if isinstance(outcome, VaultError):
        return failure(outcome, operation=f"operations[{place}]", key=item[1].decode(errors="replace"))
    if not isinstance(outcome, WriteResult):
        return None if outcome is None else [*outcome[:2]]
    return _RESULTS[item[0]](outcome)


_RESULTS: dict[int, Callable[[WriteResult], Reply]] = {
    commands.PUT: _revision,
    commands.DELETE: lambda result: result.keys,
    commands.INCREMENT: lambda result: result.body,
}


# Ranges, leases, sessions.


def _delete_range(arguments: Arguments) -> Change:
    given = grammar.options_of(arguments, {**RANGE, b"LIMIT": grammar.integer})
    span = grammar.range_of(given)
    if span is None:
        raise BadRequest("no range is given; name PREFIX, KEY, or START and END, or an empty PREFIX for every key")
    command = commands.delete_range(*span, given.get(b"LIMIT", limits.COMMAND_OPERATIONS_MAX))
    return Change(command, lambda result: [result.revision, result.keys, int(result.body)])


def lease(arguments: Arguments, once: Once | None = None) -> Change:
    """VAULT.LEASE. The name of a new one depends on that of the write."""
    what, argument = arguments[0].upper(), arguments[1]
    if what == b"GRANT":
        command = actions.grant(once, grammar.integer("the ttl", argument))
        return Change(command, lambda result: [result.revision, shown_lease(command[1]).encode()])
    named = lease_of(argument.decode("latin-1"))
    if what == b"KEEP":
        return Change(commands.lease_keep(named), lambda result: [result.revision, result.body])
    if what == b"REVOKE":
        return Change(commands.lease_revoke(named), lambda result: [result.revision, result.keys])
    raise BadRequest(f"{shown(what)} is none of GRANT, KEEP, REVOKE")


def session(arguments: Arguments, once: Once | None = None) -> Change:
    """VAULT.SESSION. The same."""
    what, argument = arguments[0].upper(), arguments[1]
    if what == b"OPEN":
        command = actions.open_session(once, grammar.integer("the ttl", argument))
    elif what in (b"KEEP", b"CLOSE"):
        make = commands.session_keep if what == b"KEEP" else commands.session_close
        command = make(session_of(argument))
    else:
        raise BadRequest(f"{shown(what)} is none of OPEN, KEEP, CLOSE")
    return Change(command, lambda result: [result.revision, command[1].hex().encode()])


_command = partial(own_command, writes=True)

COMMANDS = (
    _command("put key value [TTL milliseconds | LEASE lease] [IF revision]",
        "Set a key, for a time, or if it has a revision", plan=partial(_single, b"PUT")),
    _command("mput (key value)+", "Set keys together", plan=_put_many),
    _command("delete key [IF revision]", "Delete a key, or only if it has a revision",
        plan=partial(_single, b"DELETE")),
    _command("increment key [BY increment] [MIN minimum] [MAX maximum] [IF revision]", "Add to a number, within bounds",
        plan=partial(_single, b"INCREMENT")),
    _command(f"deleterange ({RANGE_USAGE}) [LIMIT count]", "Delete the first keys of a range", plan=_delete_range),
    _command("txn [IF comparison+] THEN operation+ [ELSE operation+]", "Compare, then do all of several operations",
        plan=_transact),
    _command("batch operation+", "Operations that have nothing to do with each other", arity=-3, ask=carry_out_batch),
    _command("lease (GRANT milliseconds | KEEP lease | REVOKE lease)", "Grant, keep or revoke a lease", plan=lease),
    _command("session (OPEN milliseconds | KEEP session | CLOSE session)", "Open, keep or close a session",
        plan=session),
)  # fmt: skip
