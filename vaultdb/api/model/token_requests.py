"""Requests that manage tokens and roles. auth/token_admin.py executes them."""

from __future__ import annotations

from typing import NamedTuple

LIST, SELF, CREATE, REVOKE = "list", "self", "create", "revoke"
LIST_ROLES, SET_ROLE, DELETE_ROLE = "list roles", "set role", "delete role"
LIMIT_TOKEN, LIMIT_ROLE = "limit token", "limit role"


class TokenRequest(NamedTuple):
    """A request that lists or changes tokens or roles. `operation` is one of this module's constants, such as
    CREATE.
    """

    operation: str
    name: str = ""
    """The name of the token or role, if the request changes one."""
    body: bytes = b""
    """The JSON that describes the new token, role or limits."""
