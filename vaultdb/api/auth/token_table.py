"""The table of all tokens and roles, and its stored format. This module does no I/O.

The table is JSON under one key of the replicated state that no client can name:

    {"tokens": [{"name", "sha256", "role", "read": [prefix], "write": [prefix], "purge": [prefix], "may": [right],
                 "expires_ms", "created_ms", "limits": {"reads", "writes", "written_bytes", "connections"}}],
     "roles": [{"name", "read", "write", "purge", "may", "limits"}]}

"purge" is missing in tables that were written by release 0.2.0 or earlier, and "limits" if there are none.

Each node keeps this value in memory, so it can refuse an unknown token without a read. A token with a role has the
current rights of that role, and its own are ignored. Times are wall-clock times in ms; `expires_ms` is 0 for a token
that does not expire.
"""

from __future__ import annotations

import dataclasses
import json
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple, cast

from vaultdb import limits
from vaultdb.api.auth.rate_limits import NO_LIMITS, Limits
from vaultdb.api.auth.rights import Rights
from vaultdb.api.model import admin_replies
from vaultdb.errors import BadRequest, Conflict, NotFound, TooLarge, TooMany, Unauthorized, shown


@dataclasses.dataclass(frozen=True)
class AccessToken:
    """A stored token. Only the SHA-256 of its secret is kept."""

    name: str
    sha256: str
    rights: Rights
    expires_ms: int
    created_ms: int
    role: str = ""
    """The role that `rights` come from, or "" if the token has its own rights."""
    own_limits: Limits = dataclasses.field(default=NO_LIMITS, compare=False)
    role_limits: Limits = dataclasses.field(default=NO_LIMITS, compare=False)
    """The limits that the token inherits from its role. Both limit fields are ignored when tokens are compared, so that
    a change of limits does not end the token's watches.
    """

    @property
    def limits(self) -> Limits:
        return self.own_limits.falling_back_to(self.role_limits)

    def document(self) -> admin_replies.Token:
        """Return the fields that users may see: everything but the hash."""
        return {
            "name": self.name,
            "role": self.role or None,
            **_document(self.rights, self.limits),
            "expires_ms": self.expires_ms,
            "created_ms": self.created_ms,
        }


class AccessRole(NamedTuple):
    """A named set of rights that several tokens can share."""

    name: str
    rights: Rights
    limits: Limits = NO_LIMITS
    """The limits that apply to each token with this role, unless the token overrides them."""

    def document(self) -> admin_replies.Role:
        return {"name": self.name, **_document(self.rights, self.limits)}


class TokenTable(NamedTuple):
    tokens: Sequence[AccessToken] = ()
    roles: Sequence[AccessRole] = ()

    def token(self, name: str) -> AccessToken:
        """Return the token with this name. Raises NotFound."""
        found = next((token for token in self.tokens if token.name == name), None)
        if found is None:
            raise NotFound(f"there is no token named {shown(name)}")
        return found

    def role(self, name: str) -> AccessRole:
        """Return the role with this name. Raises NotFound."""
        found = next((role for role in self.roles if role.name == name), None)
        if found is None:
            raise NotFound(f"there is no role named {shown(name)}")
        return found


ROOT = "root"
"""The name of the root token, whose hash is in the configuration (config.SecuritySettings)."""


def decode(value: bytes | None) -> TokenTable:
    """Decode the stored table. None, the value before the first token or role is created, gives an empty table."""
    document = {} if value is None else json.loads(value)
    roles = [AccessRole(row["name"], rights_in(row), _limits(row)) for row in document.get("roles", ())]
    by_name = {role.name: role for role in roles}
    tokens = [
        AccessToken(
            row["name"],
            row["sha256"],
            by_name[role].rights if (role := row.get("role") or "") else rights_in(row),
            row["expires_ms"],
            row["created_ms"],
            role,
            _limits(row),
            by_name[role].limits if role else NO_LIMITS,
        )
        for row in document.get("tokens", ())
    ]
    return TokenTable(tokens, roles)


def encode(table: TokenTable) -> bytes:
    """Encode the table for storage. Raises TooLarge if it does not fit into one value."""
    own = [dataclasses.replace(token, role_limits=NO_LIMITS) for token in table.tokens]
    rows = [{"sha256": token.sha256, **token.document()} for token in own]
    for row in rows:
        if row["role"]:
            row |= _document(Rights())
    document = {"tokens": rows, "roles": [role.document() for role in table.roles]}
    value = json.dumps(document, ensure_ascii=False, separators=(",", ":")).encode()
    if len(value) > limits.VALUE_BYTES_MAX:
        raise TooLarge(
            f"the token table would grow to {len(value)} bytes, but the limit is {limits.VALUE_BYTES_MAX}; revoke "
            "unused tokens"
        )
    return value


def with_role(table: TokenTable, new: AccessRole) -> TokenTable:
    """Return the table with the role `new`, which replaces any role of that name but keeps its limits. Raises
    TooMany.
    """
    new = next((new._replace(limits=role.limits) for role in table.roles if role.name == new.name), new)
    others = [role for role in table.roles if role.name != new.name]
    if len(others) >= limits.ROLES_MAX:
        raise TooMany(f"the limit of {len(others)} roles has been reached; remove an unused role")
    tokens = [dataclasses.replace(one, rights=new.rights) if one.role == new.name else one for one in table.tokens]
    return TokenTable(tokens, [*others, new])


def without_role(table: TokenTable, name: str) -> TokenTable:
    """Return the table without the named role. Raises NotFound, or Conflict while a token has the role."""
    removed = table.role(name)
    if users := [token.name for token in table.tokens if token.role == name]:
        raise Conflict(
            f"the role {shown(name)} is still used by these tokens: {', '.join(users[:5])}; revoke them first"
        )
    return table._replace(roles=[role for role in table.roles if role is not removed])


def with_token(table: TokenTable, new: AccessToken, now_ms: int) -> TokenTable:
    """Return the table with the token `new` and without expired tokens. Raises Conflict if the name is taken, or
    TooMany.
    """
    kept = [token for token in table.tokens if not 0 < token.expires_ms <= now_ms]
    if new.name == ROOT or any(token.name == new.name for token in kept):
        raise Conflict(f"a token named {shown(new.name)} already exists; revoke it first, or choose another name")
    if len(kept) >= limits.TOKENS_MAX:
        raise TooMany(f"the limit of {len(kept)} tokens has been reached; revoke an unused token")
    return table._replace(tokens=[*kept, new])


def without_token(table: TokenTable, name: str) -> TokenTable:
    """Return the table without the named token. Raises NotFound."""
    removed = table.token(name)
    return table._replace(tokens=[token for token in table.tokens if token is not removed])


def with_token_limits(table: TokenTable, name: str, changes: Mapping[str, int | None]) -> TokenTable:
    """Return the table with these limits of the named token changed. Raises NotFound, or BadRequest for the root
    token.
    """
    if name == ROOT:
        raise BadRequest(
            "limits cannot be set on the root token; create a separate token for the client that you want to limit"
        )
    old = table.token(name)
    new = dataclasses.replace(old, own_limits=old.own_limits._replace(**changes))
    return table._replace(tokens=[new if token is old else token for token in table.tokens])


def with_role_limits(table: TokenTable, name: str, changes: Mapping[str, int | None]) -> TokenTable:
    """Return the table with these limits of the named role changed. Raises NotFound."""
    old = table.role(name)
    new = old._replace(limits=old.limits._replace(**changes))
    return table._replace(roles=[new if role is old else role for role in table.roles])


def without_used_token(table: TokenTable, used: AccessToken) -> TokenTable:
    """Return the table without the single-use token `used`. Raises Unauthorized if it has been used already."""
    kept = [token for token in table.tokens if token.sha256 != used.sha256]
    if len(kept) == len(table.tokens):
        raise Unauthorized("this join token has already been used; create a new one for each node")
    return table._replace(tokens=kept)


def rights_in(row: Mapping[str, Any]) -> Rights:
    """Return the rights in the JSON fields of a token or role."""
    return Rights(
        _prefixes(row["read"]), _prefixes(row["write"]), frozenset(row["may"]), _prefixes(row.get("purge", ()))
    )


def _limits(row: Mapping[str, Any]) -> Limits:
    return Limits(*map(row.get("limits", {}).get, Limits._fields))


def _document(rights: Rights, token_limits: Limits = NO_LIMITS) -> admin_replies.Grant:
    document: admin_replies.Grant = {
        "read": [prefix.decode() for prefix in rights.read],
        "write": [prefix.decode() for prefix in rights.write],
        "purge": [prefix.decode() for prefix in rights.purge],
        "may": sorted(rights.may),
    }
    return document if token_limits == NO_LIMITS else {**document, "limits": limits_document(token_limits)}


def limits_document(token_limits: Limits) -> admin_replies.Limits:
    return cast(admin_replies.Limits, token_limits._asdict())


def _prefixes(texts: Sequence[str]) -> tuple[bytes, ...]:
    return tuple(dict.fromkeys(text.encode() for text in texts))
