"""Makes, lists and revokes tokens, and sets roles. Each change is one transaction on the value that holds all
of them.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from vaultdb import limits, tokens
from vaultdb.api.access import table
from vaultdb.api.access.rights import TOKENS, Rights
from vaultdb.api.access.table import Table, Token, WantedToken
from vaultdb.api.node.node import Keys, change, read
from vaultdb.api.requests import token_requests
from vaultdb.api.requests.levels import LINEARIZABLE
from vaultdb.api.requests.results import Fields
from vaultdb.api.requests.token_requests import TokenPlan
from vaultdb.clock import wall_ms
from vaultdb.errors import ChangeRefused, Forbidden
from vaultdb.versions import COMMANDS_WITH_PURGE_RIGHT


async def answer(node: Keys, asks: Token, plan: TokenPlan, body: bytes) -> tuple[int, Fields]:
    """Carry out a request, and return the HTTP status and the document to answer with. Raises Rejected, or Unknown for
    a change that may have happened.
    """
    operation, name = plan.operation, plan.name
    if operation == token_requests.SELF:
        return 200, asks.document()
    asks.rights.check(TOKENS)
    if operation in (token_requests.LIST, token_requests.LIST_ROLES):
        found = table.parsed((await read(node, (limits.TOKENS_KEY,), LINEARIZABLE)).result().value)
        if operation == token_requests.LIST:
            return 200, {"tokens": [token.document() for token in found.tokens]}
        return 200, {"roles": [role.document() for role in found.roles]}
    if operation == token_requests.CREATE:
        return 201, await _create(node, asks, table.wanted(body))
    if operation == token_requests.SET_ROLE:
        role = table.wanted_role(name, body)
        _check_gives(asks, role.rights)
        return 200, {**role.document(), "revision": await _change(node, lambda now: table.with_role(now, role))}
    without = table.without if operation == token_requests.REVOKE else table.without_role
    return 200, {"name": name, "revision": await _change(node, lambda now: without(now, name))}


async def _create(node: Keys, asks: Token, wanted: WantedToken) -> Fields:
    now_ms, text = wall_ms(), tokens.drawn()
    expires_ms = 0 if wanted.ttl_ms is None else now_ms + wanted.ttl_ms
    new = Token(wanted.name, tokens.digest_of(text), wanted.rights, expires_ms, now_ms, wanted.role or "")

    def with_new(now: Table) -> Table:
        nonlocal new
        if new.role:
            new = replace(new, rights=now.role(new.role).rights)
        _check_gives(asks, new.rights)
        return table.added(now, new, now_ms)

    revision = await _change(node, with_new)
    return {**new.document(), "token": text, "revision": revision}


def _check_gives(asks: Token, rights: Rights) -> None:
    """Raises Forbidden if the token that asks may not grant these rights."""
    if not asks.rights.covers(rights):
        raise Forbidden("a token can give no right that it does not have itself")


async def spend(node: Keys, token: Token) -> None:
    """Use up a token that is valid only once. Raises Unauthorized if it was used before, even at the same moment."""
    await _change(node, lambda now: table.spent(now, token))


async def _change(node: Keys, change_table: Callable[[Table], Table]) -> int:
    """Change the table, and return the revision from which the change is in effect."""

    def changed(value: bytes | None) -> bytes:
        new = change_table(table.parsed(value))
        holders: list[Token | table.Role] = [*new.tokens, *new.roles]
        # An older node would ignore the right, and drop it when it changes the table.
        if node.commands_in_use < COMMANDS_WITH_PURGE_RIGHT and any(one.rights.purge for one in holders):
            raise ChangeRefused('the right "purge" needs a newer format; run `vaultdb cluster upgrade` first')
        return table.packed(new)

    return await change(node, limits.TOKENS_KEY, changed)
