"""The endpoints under /auth, which manage tokens and roles.

GET    /auth/tokens         {"tokens": [{"name", "role", "read", "write", "may", "expires_ms", "created_ms"}, ...]}
POST   /auth/tokens         {"name", "read": [prefix], "write": [prefix], "may": [right], "ttl_ms"}, or
                            {"name", "role", "ttl_ms"} for a token that follows the rights of a role;
                            201 with the fields of the list, "revision", and "token", which is shown only once
DELETE /auth/tokens/<name>  {"name", "revision"}; nodes that have reached the revision refuse the token
GET    /auth/self           the caller's token, as in the list
GET    /auth/roles          {"roles": [{"name", "read", "write", "may"}, ...]}
PUT    /auth/roles/<name>   {"read", "write", "may"}; applies to the role's tokens from the returned revision on
DELETE /auth/roles/<name>   {"name", "revision"}; 409 while a token has the role
POST   /auth/tokens/<name>/limits, /auth/roles/<name>/limits
                            {"reads", "writes", "written_bytes", "connections"}; changes those that it names
"""

from __future__ import annotations

from functools import partial
from typing import NamedTuple

from vaultdb import limits
from vaultdb.api.http.protocol import responses
from vaultdb.api.http.protocol.checks import Headers, RequestKind, admin_parameters, parameters
from vaultdb.api.http.protocol.responses import HttpResponse
from vaultdb.api.model import token_requests
from vaultdb.api.model.node import Node
from vaultdb.api.model.token_requests import CREATE, DELETE_ROLE, LIST, LIST_ROLES, REVOKE, SELF, SET_ROLE, TokenRequest


class TokenPlan(NamedTuple):
    """A parsed request under /auth, whose body has not been read yet."""

    kind: RequestKind
    operation: str
    name: str = ""
    """The name of the token or role in the path."""
    body_bytes_max: int = 0


def plan(
    kind: RequestKind, operation: str, body_bytes_max: int, name: bytes, query: bytes, headers: Headers
) -> TokenPlan:
    """Parse and check a request under /auth, except for its body. Raises Rejected."""
    if kind is RequestKind.READ:
        parameters(query, {})
    else:
        admin_parameters(query, headers, {})
    return TokenPlan(kind, operation, name.decode("latin-1"), body_bytes_max)


plan_list = partial(plan, RequestKind.READ, LIST, 0)
plan_create = partial(plan, RequestKind.POST, CREATE, limits.ADMIN_BODY_BYTES_MAX)
plan_revoke = partial(plan, RequestKind.DELETE, REVOKE, 0)
plan_list_roles = partial(plan, RequestKind.READ, LIST_ROLES, 0)
plan_set_role = partial(plan, RequestKind.PUT, SET_ROLE, limits.ADMIN_BODY_BYTES_MAX)
plan_delete_role = partial(plan, RequestKind.DELETE, DELETE_ROLE, 0)
plan_limit_token = partial(plan, RequestKind.POST, token_requests.LIMIT_TOKEN, limits.SMALL_BODY_BYTES_MAX)
plan_limit_role = partial(plan, RequestKind.POST, token_requests.LIMIT_ROLE, limits.SMALL_BODY_BYTES_MAX)
plan_self = partial(plan, RequestKind.READ, SELF, 0)


async def respond(node: Node, plan: TokenPlan, body: bytes) -> HttpResponse:
    """Execute a request about tokens or roles. Raises VaultError."""
    document = await node.tokens(TokenRequest(plan.operation, plan.name, body))
    return responses.document(document, 201 if plan.operation == CREATE else 200)
