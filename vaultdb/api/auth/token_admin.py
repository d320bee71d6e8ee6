"""Creates, lists and revokes tokens, and sets roles and limits. Each change is one transaction on the value that holds
all tokens and roles.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from vaultdb import limits
from vaultdb.api.auth import token_table
from vaultdb.api.auth.rate_limits import NO_LIMITS
from vaultdb.api.auth.rights import TOKENS, Rights
from vaultdb.api.auth.token_table import AccessToken, TokenSpec, TokenTable
from vaultdb.api.model import token_requests
from vaultdb.api.model.levels import LINEARIZABLE
from vaultdb.api.model.node import KeyAccess, read, update_internal_key
from vaultdb.api.model.results import Fields
from vaultdb.api.model.token_requests import TokenRequest
from vaultdb.errors import ChangeRefused, Forbidden
from vaultdb.net import tokens
from vaultdb.runtime.clock import wall_ms
from vaultdb.versions import COMMANDS_WITH_LIMITS, COMMANDS_WITH_PURGE_RIGHT


async def handle_request(node: KeyAccess, caller: AccessToken, request: TokenRequest) -> Fields:
    """Execute a request about tokens or roles for `caller`, and return its result.

    Raises Rejected, or Unknown if a change may have happened.
    """
    operation, name, body = request
    if operation == token_requests.SELF:
        return caller.document()
    caller.rights.check(TOKENS)
    if operation in (token_requests.LIST, token_requests.LIST_ROLES):
        found = token_table.decode((await read(node, (limits.TOKENS_KEY,), LINEARIZABLE)).result().value)
        if operation == token_requests.LIST:
            return {"tokens": [token.document() for token in found.tokens]}
        return {"roles": [role.document() for role in found.roles]}
    if operation == token_requests.CREATE:
        return await _create(node, caller, token_table.parse_token_request(body))
    if operation == token_requests.SET_ROLE:
        role = token_table.parse_role_request(name, body)
        _check_may_grant(caller, role.rights)
        return {
            **role.document(),
            "revision": await _update_table(node, lambda current: token_table.with_role(current, role)),
        }
    if operation in (token_requests.LIMIT_TOKEN, token_requests.LIMIT_ROLE):
        return await _set_limits(node, request)
    without = token_table.without_token if operation == token_requests.REVOKE else token_table.without_role
    return {"name": name, "revision": await _update_table(node, lambda current: without(current, name))}


async def _create(node: KeyAccess, caller: AccessToken, spec: TokenSpec) -> Fields:
    now_ms, text = wall_ms(), tokens.generate()
    expires_ms = 0 if spec.ttl_ms is None else now_ms + spec.ttl_ms
    new = AccessToken(spec.name, tokens.digest_of(text), spec.rights, expires_ms, now_ms, spec.role or "")

    def with_new(current: TokenTable) -> TokenTable:
        nonlocal new
        if new.role:
            role = current.role(new.role)
            new = replace(new, rights=role.rights, role_limits=role.limits)
        _check_may_grant(caller, new.rights)
        return token_table.with_token(current, new, now_ms)

    revision = await _update_table(node, with_new)
    return {**new.document(), "token": text, "revision": revision}


async def _set_limits(node: KeyAccess, request: TokenRequest) -> Fields:
    """Change the limits of a token or role, and return those that are in effect afterwards."""
    operation, name, body = request
    changes, result = token_table.parse_limits_request(body), NO_LIMITS
    if node.commands_in_use < COMMANDS_WITH_LIMITS:  # An older node would ignore them, and drop them from the table.
        raise ChangeRefused("limits need a newer format; run `vaultdb cluster upgrade` first")

    def with_limits(table: TokenTable) -> TokenTable:
        nonlocal result
        if operation == token_requests.LIMIT_TOKEN:
            table = token_table.with_token_limits(table, name, changes)
            result = table.token(name).limits
        else:
            table = token_table.with_role_limits(table, name, changes)
            result = table.role(name).limits
        return table

    revision = await _update_table(node, with_limits)
    return {"name": name, "limits": result._asdict(), "revision": revision}


def _check_may_grant(caller: AccessToken, rights: Rights) -> None:
    """Raise Forbidden unless `caller` has all the rights that it wants to grant."""
    if not caller.rights.covers(rights):
        raise Forbidden("a token can give no right that it does not have itself")


async def consume_join_token(node: KeyAccess, token: AccessToken) -> None:
    """Delete a single-use token. Raises Unauthorized if it was used before, even by a concurrent request."""
    await _update_table(node, lambda current: token_table.without_used_token(current, token))


async def _update_table(node: KeyAccess, change_table: Callable[[TokenTable], TokenTable]) -> int:
    """Apply `change_table` to the stored table, and return the revision from which the change is in effect."""

    def changed(value: bytes | None) -> bytes:
        new = change_table(token_table.decode(value))
        holders: list[AccessToken | token_table.AccessRole] = [*new.tokens, *new.roles]
        # An older node would ignore the right, and drop it when it changes the table.
        if node.commands_in_use < COMMANDS_WITH_PURGE_RIGHT and any(one.rights.purge for one in holders):
            raise ChangeRefused('the right "purge" needs a newer format; run `vaultdb cluster upgrade` first')
        return token_table.encode(new)

    return await update_internal_key(node, limits.TOKENS_KEY, changed)
