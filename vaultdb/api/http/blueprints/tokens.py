"""Tokens and roles.

The views validate their bodies last, so that a caller first learns whether it may manage tokens on this node at all.
"""

from typing import Annotated

from flask import Blueprint

from vaultdb import limits
from vaultdb.api.auth.rights import TOKENS
from vaultdb.api.http.access import ANY_TOKEN, audited, current_node, requires
from vaultdb.api.http.signature import Body, Reply
from vaultdb.api.model import admin_replies
from vaultdb.api.model.token_requests import LimitsSpec, RoleSpec, TokenSpec, parse

blueprint = Blueprint("tokens", __name__)

NewToken = Annotated[bytes, Body(TokenSpec, limits.ADMIN_BODY_BYTES_MAX, bytes)]
NewRole = Annotated[bytes, Body(RoleSpec, limits.ADMIN_BODY_BYTES_MAX, bytes)]
NewLimits = Annotated[bytes, Body(LimitsSpec, parse=bytes)]


@blueprint.get("/auth/tokens")
@requires(TOKENS)
async def list_tokens() -> admin_replies.Tokens:
    """List the tokens."""
    return await current_node.token_admin().list_tokens()


@blueprint.post("/auth/tokens")
@requires(TOKENS)
@audited("token made")
async def create_token(body: NewToken) -> Annotated[admin_replies.TokenCreated, Reply(status=201)]:
    """Create a token, and return its secret once."""
    return await current_node.token_admin().create_token(parse(TokenSpec, body))


@blueprint.delete("/auth/tokens/<name>")
@requires(TOKENS)
@audited("token revoked")
async def revoke_token(name: str) -> admin_replies.Removed:
    """Revoke a token."""
    return await current_node.token_admin().revoke_token(name)


@blueprint.post("/auth/tokens/<name>/limits")
@requires(TOKENS)
@audited("limits of a token set")
async def limit_token(name: str, body: NewLimits) -> admin_replies.LimitsSet:
    """Change a token's limits."""
    return await current_node.token_admin().limit_token(name, parse(LimitsSpec, body))


@blueprint.get("/auth/roles")
@requires(TOKENS)
async def list_roles() -> admin_replies.Roles:
    """List the roles."""
    return await current_node.token_admin().list_roles()


@blueprint.put("/auth/roles/<name>")
@requires(TOKENS)
@audited("role set")
async def set_role(name: str, body: NewRole) -> admin_replies.RoleSet:
    """Set a role's rights."""
    return await current_node.token_admin().set_role(name, parse(RoleSpec, body))


@blueprint.delete("/auth/roles/<name>")
@requires(TOKENS)
@audited("role deleted")
async def delete_role(name: str) -> admin_replies.Removed:
    """Delete an unused role."""
    return await current_node.token_admin().delete_role(name)


@blueprint.post("/auth/roles/<name>/limits")
@requires(TOKENS)
@audited("limits of a role set")
async def limit_role(name: str, body: NewLimits) -> admin_replies.LimitsSet:
    """Change a role's limits."""
    return await current_node.token_admin().limit_role(name, parse(LimitsSpec, body))


@blueprint.get("/auth/self")
@requires(ANY_TOKEN)
async def own_token() -> admin_replies.Token:
    """Describe the caller's token."""
    return await current_node.token_admin().own_token()
