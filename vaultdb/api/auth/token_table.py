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
from typing import Annotated, Any, Literal, NamedTuple, TypeVar

from pydantic import Field, TypeAdapter, ValidationError
from pydantic.dataclasses import dataclass

from vaultdb import limits
from vaultdb.api.auth.rate_limits import NO_LIMITS, Limits
from vaultdb.api.auth.rights import JOIN, Rights
from vaultdb.config import STRICT, Name
from vaultdb.errors import BadRequest, Conflict, NotFound, TooLarge, TooMany, Unauthorized, shown

T = TypeVar("T")
Prefixes = Annotated[
    tuple[Annotated[str, Field(max_length=limits.KEY_BYTES_MAX)], ...], Field(max_length=limits.TOKEN_RULES_MAX)
]


@dataclass(frozen=True, config=STRICT)
class RoleSpec:
    """The body of a request that sets a role."""

    read: Prefixes = ()
    write: Prefixes = ()
    purge: Prefixes = ()
    may: tuple[Literal["members", "backup", "tokens", "metrics", "archive"], ...] = ()

    @property
    def rights(self) -> Rights:
        return Rights(_prefixes(self.read), _prefixes(self.write), frozenset(self.may), _prefixes(self.purge))


@dataclass(frozen=True, config=STRICT)
class TokenSpec:
    """The body of a request that creates a token."""

    name: Name
    role: Name | None = None
    """The role whose rights the token gets. Without a role, it gets the rights in the following fields."""
    read: Prefixes = ()
    write: Prefixes = ()
    purge: Prefixes = ()
    may: tuple[Literal["members", "backup", "tokens", "metrics", "archive", "join"], ...] = ()
    ttl_ms: Annotated[int, Field(ge=1, le=limits.TTL_MS_MAX)] | None = None
    """The token's lifetime from now on, by the wall clock. Without it the token does not expire."""

    @property
    def rights(self) -> Rights:
        return Rights(_prefixes(self.read), _prefixes(self.write), frozenset(self.may), _prefixes(self.purge))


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

    def document(self) -> dict[str, Any]:
        """Return the fields that users may see: everything but the hash."""
        times = {"expires_ms": self.expires_ms, "created_ms": self.created_ms}
        return {"name": self.name, "role": self.role or None} | _document(self.rights, self.limits) | times


class AccessRole(NamedTuple):
    """A named set of rights that several tokens can share."""

    name: str
    rights: Rights
    limits: Limits = NO_LIMITS
    """The limits that apply to each token with this role, unless the token overrides them."""

    def document(self) -> dict[str, Any]:
        return {"name": self.name} | _document(self.rights, self.limits)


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


JOIN_TTL_MS = 3_600_000
"""The default lifetime of a token that lets a node join the cluster."""

ROOT = "root"
"""The name of the root token, whose hash is in the configuration (config.SecuritySettings)."""

_TOKEN_SPEC = TypeAdapter(TokenSpec)
_ROLE_SPEC = TypeAdapter(RoleSpec)
_LIMITS_SPEC: TypeAdapter[dict[str, int | None]] = TypeAdapter(
    dict[str, Annotated[int, Field(strict=True, ge=0, le=limits.TOKEN_LIMIT_MAX)] | None]
)
_NAME: TypeAdapter[str] = TypeAdapter(Name)


def parse_role_request(name: str, body: bytes) -> AccessRole:
    """Parse a request for a role. Raises BadRequest, naming the field."""
    try:
        _NAME.validate_python(name)
    except ValidationError as error:
        raise BadRequest(f"the role's name {_first_message(error)}").naming(field="name") from error
    found = _validate(_ROLE_SPEC, body, '{"read": ["prices/"]}')
    return AccessRole(name, found.rights)


def parse_token_request(body: bytes) -> TokenSpec:
    """Parse a request for a token. Raises BadRequest, naming the field."""
    found = _validate(_TOKEN_SPEC, body, '{"name": "desk7", "read": ["prices/"]}')
    if found.role is not None:
        if any(found.rights):
            raise BadRequest('a token has the rights of its role, or its own: leave out "role", or the others')
        return found
    if not any(found.rights):
        raise BadRequest(
            'the token could do nothing: name a "role", prefixes in "read", "write" or "purge", or rights in "may"'
        )
    if JOIN in found.may:
        if found.read or found.write or found.purge or len(found.may) > 1:
            raise BadRequest(f'a token with the right "{JOIN}" has no other: it is void once it was used')
        return found if found.ttl_ms is not None else dataclasses.replace(found, ttl_ms=JOIN_TTL_MS)
    return found


def parse_limits_request(body: bytes) -> dict[str, int | None]:
    """Parse a request that changes limits, and return the fields of `Limits` that it names. Raises BadRequest."""
    changes = _validate(_LIMITS_SPEC, body, '{"writes": 100}')
    for name in changes:
        if name not in Limits._fields:
            raise BadRequest(f"{shown(name)} is none of {', '.join(Limits._fields)}").naming(field=name)
    return changes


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
        raise TooLarge(f"all tokens together would take {len(value)} bytes; the limit is {limits.VALUE_BYTES_MAX}")
    return value


def with_role(table: TokenTable, new: AccessRole) -> TokenTable:
    """Return the table with the role `new`, which replaces any role of that name but keeps its limits. Raises
    TooMany.
    """
    new = next((new._replace(limits=role.limits) for role in table.roles if role.name == new.name), new)
    others = [role for role in table.roles if role.name != new.name]
    if len(others) >= limits.ROLES_MAX:
        raise TooMany(f"there are {len(others)} roles already; that is the limit")
    tokens = [dataclasses.replace(one, rights=new.rights) if one.role == new.name else one for one in table.tokens]
    return TokenTable(tokens, [*others, new])


def without_role(table: TokenTable, name: str) -> TokenTable:
    """Return the table without the named role. Raises NotFound, or Conflict while a token has the role."""
    removed = table.role(name)
    if users := [token.name for token in table.tokens if token.role == name]:
        raise Conflict(f"tokens have the role {shown(name)}: {', '.join(users[:5])}; revoke them first")
    return table._replace(roles=[role for role in table.roles if role is not removed])


def with_token(table: TokenTable, new: AccessToken, now_ms: int) -> TokenTable:
    """Return the table with the token `new` and without expired tokens. Raises Conflict if the name is taken, or
    TooMany.
    """
    kept = [token for token in table.tokens if not 0 < token.expires_ms <= now_ms]
    if new.name == ROOT or any(token.name == new.name for token in kept):
        raise Conflict(f"there is a token named {shown(new.name)} already; revoke it first, or choose another name")
    if len(kept) >= limits.TOKENS_MAX:
        raise TooMany(f"there are {len(kept)} tokens already; that is the limit")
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
        raise BadRequest("the root token cannot be limited; give the client a token of its own")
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
        raise Unauthorized("the token is void: it was good for one node")
    return table._replace(tokens=kept)


def _validate(adapter: TypeAdapter[T], body: bytes, example: str) -> T:
    try:
        return adapter.validate_json(body)
    except ValidationError as error:
        first_error = error.errors()[0]
        if first_error["type"] == "json_invalid":
            raise BadRequest(f"the body is not JSON such as {example}") from error
        field = ".".join(map(str, first_error["loc"])) or "the body"
        raise BadRequest(f"{field}: {_first_message(error)}").naming(field=field) from error


def _first_message(error: ValidationError) -> str:
    text = error.errors()[0]["msg"]
    return text[0].lower() + text[1:]


def rights_in(row: Mapping[str, Any]) -> Rights:
    """Return the rights in the JSON fields of a token or role."""
    return Rights(
        _prefixes(row["read"]), _prefixes(row["write"]), frozenset(row["may"]), _prefixes(row.get("purge", ()))
    )


def _limits(row: Mapping[str, Any]) -> Limits:
    return Limits(*map(row.get("limits", {}).get, Limits._fields))


def _document(rights: Rights, token_limits: Limits = NO_LIMITS) -> dict[str, Any]:
    return {
        "read": [prefix.decode() for prefix in rights.read],
        "write": [prefix.decode() for prefix in rights.write],
        "purge": [prefix.decode() for prefix in rights.purge],
        "may": sorted(rights.may),
    } | ({} if token_limits == NO_LIMITS else {"limits": token_limits._asdict()})


def _prefixes(texts: Sequence[str]) -> tuple[bytes, ...]:
    return tuple(dict.fromkeys(text.encode() for text in texts))
