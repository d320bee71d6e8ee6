"""VAULT.ONCE and VAULT.IDEMPOTENT, which execute another command exactly once, however often it is sent."""

from __future__ import annotations

from collections.abc import Callable

from vaultdb.api.model.idempotency import IdempotencyKey, from_key, from_session
from vaultdb.api.model.node import Node
from vaultdb.api.resp.arguments import Arguments
from vaultdb.api.resp.command import KeyCommand, RedisCommand
from vaultdb.api.resp.native import grammar, writes
from vaultdb.api.resp.native.errors import native_command
from vaultdb.api.resp.plans import WritePlan
from vaultdb.api.resp.replies import Reply
from vaultdb.api.resp.session import RedisSession
from vaultdb.errors import BadRequest
from vaultdb.wire.codec import pack

_KEY_DEPENDENT_PLANNERS = {"vault.lease": writes.plan_lease, "vault.session": writes.plan_session}
_BATCH = "vault.batch"


def exactly_once_commands(lookup_command: Callable[[Arguments], RedisCommand]) -> tuple[RedisCommand, ...]:
    """Return VAULT.ONCE and VAULT.IDEMPOTENT. `lookup_command` finds the wrapped command, and may raise
    CommandError.
    """

    def wrapper(usage: str, summary: str, parse_key: Callable[[Arguments], IdempotencyKey]) -> RedisCommand:
        words = usage.count(" ")  # the number of arguments that form the idempotency key

        def plan(arguments: Arguments) -> WritePlan | None:
            idempotency_key, request = parse_key(arguments[:words]), arguments[words:]
            inner, rest = lookup_command(request), request[1:]
            if inner.name == _BATCH:
                return None
            if inner.name in _KEY_DEPENDENT_PLANNERS:
                planner = _KEY_DEPENDENT_PLANNERS[inner.name]
                return planner(rest, idempotency_key)._replace(idempotency_key=idempotency_key)
            inner_plan = inner.plan(rest) if inner.writes and inner.plan is not None else None
            if isinstance(inner_plan, WritePlan) and inner_plan.idempotency_key is None:
                if inner_plan.replan is not None:  # Its command depends on the time of day.
                    idempotency_key = idempotency_key._replace(request=pack([inner.name, inner.keys_of(rest), rest]))
                elif inner_plan.identity is not None:
                    idempotency_key = idempotency_key._replace(request=pack(inner_plan.identity))
                return inner_plan._replace(idempotency_key=idempotency_key)
            writes_keys = inner.writes and isinstance(inner, KeyCommand) and not inner.blocks
            if writes_keys and inner_plan is None and idempotency_key.key:
                return None
            if idempotency_key.session and writes_keys:
                raise BadRequest(
                    "VAULT.ONCE does not support scripts or commands that read before they write;"
                    f" use VAULT.IDEMPOTENT instead for this {inner.name.upper()} command"
                )
            raise BadRequest(f"exactly-once execution is not supported for {inner.name.upper()}; send it directly")

        async def handler(node: Node, session: RedisSession, arguments: Arguments) -> Reply:
            """Execute a wrapped command that is not a single command of the state machine: a batch, or a write that
            must read first.
            """
            idempotency_key, request = parse_key(arguments[:words]), arguments[words:]
            inner = lookup_command(request)
            if inner.name == _BATCH:
                return await writes.execute_batch(node, session, request[1:], idempotency_key)
            call = inner.bind(session, request[1:])
            return await session.server.transactions.execute_idempotent(node, session, call, idempotency_key)

        return native_command(f"{usage} command [arg+]", summary, handler, writes=True, plan=plan)

    return (
        wrapper("once session sequence lowest", "Execute a write exactly once within a session", _session_key),
        wrapper(
            "idempotent name", "Execute a write exactly once per idempotency key", lambda words: from_key(words[0])
        ),
    )


def _session_key(words: Arguments) -> IdempotencyKey:
    session, sequence, lowest = words
    return from_session(
        session, grammar.integer("the sequence number", sequence), grammar.integer("the lowest sequence number", lowest)
    )
