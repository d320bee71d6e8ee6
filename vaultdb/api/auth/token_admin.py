"""Creates, lists and revokes tokens, and sets roles and limits. Each change is one transaction on the value that holds
all tokens and roles.

A caller can change only tokens and roles whose rights it has itself. What it creates is bound by the caller's own
limits and expiry, and it cannot raise any limit above its own. These checks use the table that the transaction
replaces, so a concurrent change to the caller or the target cannot get around them.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from vaultdb import limits
from vaultdb.api.auth import token_table
from vaultdb.api.auth.rate_limits import Limits
from vaultdb.api.auth.rights import JOIN, TOKENS, Rights
from vaultdb.api.auth.token_table import ROOT, AccessRole, AccessToken, TokenTable
from vaultdb.api.model import admin_replies
from vaultdb.api.model.levels import LINEARIZABLE
from vaultdb.api.model.node import KeyAccess, read, update_internal_key
from vaultdb.api.model.token_requests import LimitsSpec, RoleSpec, TokenSpec, check_role_name
from vaultdb.errors import BadRequest, ChangeRefused, Forbidden, Unauthorized, shown
from vaultdb.net import tokens
from vaultdb.runtime.clock import wall_ms
from vaultdb.versions import COMMANDS_WITH_LIMITS, COMMANDS_WITH_PURGE_RIGHT

JOIN_TTL_MS = 3_600_000
"""The default lifetime of a token that lets a node join the cluster."""


class TokenManager:
    """Implements `TokenAdmin` for the client that has the token `caller`."""

    def __init__(self, node: KeyAccess, caller: AccessToken) -> None:
        self._node = node
        self._caller = caller

    async def own_token(self) -> admin_replies.Token:
        return self._caller.document()

    async def list_tokens(self) -> admin_replies.Tokens:
        return {"tokens": [token.document() for token in (await self._read()).tokens]}

    async def create_token(self, spec: TokenSpec) -> admin_replies.TokenCreated:
        rights = _requested_rights(spec)
        ttl_ms = spec.ttl_ms or (JOIN_TTL_MS if JOIN in rights.may else 0)
        now_ms, secret = wall_ms(), tokens.generate()

        def change(table: TokenTable, caller: AccessToken) -> TokenTable:
            expires_ms = min(filter(None, (ttl_ms and now_ms + ttl_ms, caller.expires_ms)), default=0)
            new = AccessToken(spec.name, tokens.digest_of(secret), rights, expires_ms, now_ms)
            if spec.role is not None:
                role = table.role(spec.role)
                new = replace(new, role=role.name, rights=role.rights, role_limits=role.limits)
            _check_may_grant(caller, new.rights)
            caps = Limits(**caller.limits.exceeded_by(new.limits))
            return token_table.with_token(table, replace(new, own_limits=caps), now_ms)

        table, revision = await self._change(change)
        return {**table.token(spec.name).document(), "token": secret, "revision": revision}

    async def revoke_token(self, name: str) -> admin_replies.Removed:
        def change(table: TokenTable, caller: AccessToken) -> TokenTable:
            _check_may_change(caller, table.token(name))
            return token_table.without_token(table, name)

        _, revision = await self._change(change)
        return {"name": name, "revision": revision}

    async def limit_token(self, name: str, spec: LimitsSpec) -> admin_replies.LimitsSet:
        def change(table: TokenTable, caller: AccessToken) -> TokenTable:
            self._check_limits_supported()
            changed = token_table.with_token_limits(table, name, spec.changes)
            _check_may_limit(caller, table.token(name), changed.token(name).limits)
            return changed

        table, revision = await self._change(change)
        return {"name": name, "limits": token_table.limits_document(table.token(name).limits), "revision": revision}

    async def list_roles(self) -> admin_replies.Roles:
        return {"roles": [role.document() for role in (await self._read()).roles]}

    async def set_role(self, name: str, spec: RoleSpec) -> admin_replies.RoleSet:
        check_role_name(name)
        rights = token_table.rights_in(spec.model_dump())

        def change(table: TokenTable, caller: AccessToken) -> TokenTable:
            _check_may_grant(caller, rights)
            for role in table.roles:
                if role.name == name:
                    _check_may_change(caller, role)
                    if not role.rights.covers(rights):
                        _check_may_widen(caller, [token for token in table.tokens if token.role == name])
            return token_table.with_role(table, AccessRole(name, rights, caller.limits))

        table, revision = await self._change(change)
        return {**table.role(name).document(), "revision": revision}

    async def delete_role(self, name: str) -> admin_replies.Removed:
        def change(table: TokenTable, caller: AccessToken) -> TokenTable:
            _check_may_change(caller, table.role(name))
            return token_table.without_role(table, name)

        _, revision = await self._change(change)
        return {"name": name, "revision": revision}

    async def limit_role(self, name: str, spec: LimitsSpec) -> admin_replies.LimitsSet:
        def change(table: TokenTable, caller: AccessToken) -> TokenTable:
            self._check_limits_supported()
            changed = token_table.with_role_limits(table, name, spec.changes)
            _check_may_limit(caller, table.role(name), changed.role(name).limits)
            return changed

        table, revision = await self._change(change)
        return {"name": name, "limits": token_table.limits_document(table.role(name).limits), "revision": revision}

    def _check_limits_supported(self) -> None:
        # An older node would ignore the limits, and drop them when it changes the table.
        if self._node.commands_in_use < COMMANDS_WITH_LIMITS:
            raise ChangeRefused(
                "token limits are not available until the cluster is upgraded; run `vaultdb cluster upgrade` first"
            )

    async def _read(self) -> TokenTable:
        self._caller.rights.check(TOKENS)
        return token_table.decode((await read(self._node, (limits.TOKENS_KEY,), LINEARIZABLE)).result().value)

    async def _change(self, change: Callable[[TokenTable, AccessToken], TokenTable]) -> tuple[TokenTable, int]:
        """Like `_update_table`, but `change` also gets the caller's token as it is stored in the table."""
        self._caller.rights.check(TOKENS)
        return await _update_table(self._node, lambda table: change(table, self._caller_in(table)))

    def _caller_in(self, table: TokenTable) -> AccessToken:
        if self._caller.name == ROOT:
            return self._caller
        for token in table.tokens:
            if token.sha256 == self._caller.sha256:
                token.rights.check(TOKENS)
                return token
        raise Unauthorized("the token has been revoked")


def _requested_rights(spec: TokenSpec) -> Rights:
    """Return the rights that a new token is to have apart from its role. Raises BadRequest."""
    rights = token_table.rights_in(spec.model_dump())
    if spec.role is not None and any(rights):
        raise BadRequest('the field "role" cannot be combined with "read", "write", "purge" or "may"')
    if spec.role is None and not any(rights):
        raise BadRequest('cannot create a token with no rights; specify "role", "read", "write", "purge" or "may"')
    if JOIN in rights.may and rights != Rights(may=frozenset({JOIN})):
        raise BadRequest(
            f'the "{JOIN}" right cannot be combined with other rights, because a join token can be used only once'
        )
    return rights


def _check_may_grant(caller: AccessToken, rights: Rights) -> None:
    if not caller.rights.covers(rights):
        raise Forbidden("this token cannot grant rights that it does not have itself")


def _check_may_change(caller: AccessToken, target: AccessToken | AccessRole) -> None:
    if not caller.rights.covers(target.rights):
        kind = "role" if isinstance(target, AccessRole) else "token"
        raise Forbidden(
            f"cannot change or remove the {kind} {shown(target.name)}, because it has rights that your token lacks"
        )


def _check_may_widen(caller: AccessToken, holders: list[AccessToken]) -> None:
    """Adding a right to a role grants it to the role's tokens, so the caller's expiry and limits must bind them too."""
    for token in holders:
        is_expired = 0 < token.expires_ms <= wall_ms()
        outlives = caller.expires_ms and not 0 < token.expires_ms <= caller.expires_ms
        if not is_expired and (outlives or caller.limits.exceeded_by(token.limits)):
            raise Forbidden(
                f"cannot add rights to the role {shown(token.role)}: the token {shown(token.name)} uses it, and"
                f" {'expires later' if outlives else 'has higher limits'} than your token."
                f" Create a new role, or use a token without {'an expiry' if outlives else 'limits'}"
            )


def _check_may_limit(caller: AccessToken, target: AccessToken | AccessRole, new: Limits) -> None:
    _check_may_change(caller, target)
    raised = target.limits.exceeded_by(new)
    for name, own in caller.limits.exceeded_by(new).items():
        if name in raised:
            raise Forbidden(
                f'cannot raise the limit "{name}" above {own}, which is the limit of your own token; '
                "use a token with a higher limit"
            )


async def consume_join_token(node: KeyAccess, token: AccessToken) -> None:
    """Delete a single-use token. Raises Unauthorized if it was used before, even by a concurrent request."""
    await _update_table(node, lambda current: token_table.without_used_token(current, token))


async def _update_table(node: KeyAccess, change: Callable[[TokenTable], TokenTable]) -> tuple[TokenTable, int]:
    """Apply `change` to the stored table. Return the new table, and the revision from which it is in effect."""
    new = TokenTable()

    def changed(value: bytes | None) -> bytes:
        nonlocal new
        new = change(token_table.decode(value))
        holders: list[AccessToken | AccessRole] = [*new.tokens, *new.roles]
        # An older node would ignore the right, and drop it when it changes the table.
        if node.commands_in_use < COMMANDS_WITH_PURGE_RIGHT and any(one.rights.purge for one in holders):
            raise ChangeRefused(
                'the "purge" right is not available until the cluster is upgraded; run `vaultdb cluster upgrade` first'
            )
        return token_table.encode(new)

    revision = await update_internal_key(node, limits.TOKENS_KEY, changed)
    return new, revision
