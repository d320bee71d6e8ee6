"""Requests that manage tokens and roles. auth/token_admin.py executes them."""

from __future__ import annotations

from typing import Annotated, Literal, Protocol, TypeVar

from pydantic import BaseModel, Field, TypeAdapter, ValidationError

from vaultdb import limits
from vaultdb.api.model import admin_replies
from vaultdb.config import STRICT, Name
from vaultdb.errors import BadRequest

Spec = TypeVar("Spec", bound=BaseModel)

_Prefixes = Annotated[
    list[Annotated[str, Field(max_length=limits.KEY_BYTES_MAX)]], Field(max_length=limits.TOKEN_RULES_MAX)
]
_Read = Annotated[_Prefixes, Field(description='The prefixes of the keys that may be read. "" matches every key.')]
_Write = Annotated[_Prefixes, Field(description="The prefixes of the keys that may be written.")]
_Purge = Annotated[_Prefixes, Field(description="The prefixes of the keys whose history may be purged.")]
_RoleRight = Literal["members", "backup", "tokens", "metrics", "archive"]
_Limit = Annotated[int, Field(ge=0, le=limits.TOKEN_LIMIT_MAX)] | None
_NAME: TypeAdapter[str] = TypeAdapter(Name)


class RoleSpec(BaseModel):
    """The rights of a role."""

    model_config = STRICT | {"json_schema_extra": {"examples": [{"read": ["prices/"]}]}}

    read: _Read = []
    write: _Write = []
    purge: _Purge = []
    may: list[_RoleRight] = Field(default=[], description="The cluster operations that are allowed.")


class TokenSpec(BaseModel):
    """A new token. It has either a role or rights of its own."""

    model_config = STRICT | {"json_schema_extra": {"examples": [{"name": "desk", "read": ["prices/"]}]}}

    name: Name = Field(description="The name that identifies the token in logs and in the history.")
    role: Name | None = Field(default=None, description="The role whose rights the token has.")
    read: _Read = []
    write: _Write = []
    purge: _Purge = []
    may: list[Literal[_RoleRight, "join"]] = Field(default=[], description="The cluster operations that are allowed.")
    ttl_ms: Annotated[int, Field(ge=1, le=limits.TTL_MS_MAX)] | None = Field(
        default=None, description="The token's lifetime. A token never outlives the expiry of the one that creates it."
    )


class LimitsSpec(BaseModel):
    """Changes to the limits that each node enforces. Omitted limits stay as they are, and null removes a limit."""

    model_config = STRICT | {"json_schema_extra": {"examples": [{"writes": 100}]}}

    reads: _Limit = Field(default=None, description="The number of keys read per second.")
    writes: _Limit = Field(default=None, description="The number of keys written or deleted per second.")
    written_bytes: _Limit = Field(default=None, description="The size of the keys and values written per second.")
    connections: _Limit = Field(default=None, description="The number of open connections.")

    @property
    def changes(self) -> dict[str, int | None]:
        return self.model_dump(exclude_unset=True)


class TokenAdmin(Protocol):
    """Manages tokens and roles for one client. The methods raise Rejected, or Unknown for a change that may have taken
    effect. The result of a change includes the `revision` from which it applies.
    """

    async def own_token(self) -> admin_replies.Token: ...

    async def list_tokens(self) -> admin_replies.Tokens: ...

    async def create_token(self, spec: TokenSpec) -> admin_replies.TokenCreated: ...

    async def revoke_token(self, name: str) -> admin_replies.Removed: ...

    async def limit_token(self, name: str, spec: LimitsSpec) -> admin_replies.LimitsSet: ...

    async def list_roles(self) -> admin_replies.Roles: ...

    async def set_role(self, name: str, spec: RoleSpec) -> admin_replies.RoleSet: ...

    async def delete_role(self, name: str) -> admin_replies.Removed: ...

    async def limit_role(self, name: str, spec: LimitsSpec) -> admin_replies.LimitsSet: ...


def parse(model: type[Spec], body: bytes | str) -> Spec:
    """Parse JSON as one of this module's models. Raises BadRequest, naming the field."""
    try:
        return model.model_validate_json(body)
    except ValidationError as error:
        first = error.errors()[0]
        if first["type"] == "json_invalid":
            raise BadRequest("the body is not JSON") from error
        field = ".".join(map(str, first["loc"])) or "the body"
        raise BadRequest(f"{field}: {_first_message(error)}").naming(field=field) from error


def check_role_name(name: str) -> None:
    """Raise BadRequest unless a role can have this name."""
    try:
        _NAME.validate_python(name)
    except ValidationError as error:
        raise BadRequest(f"the role's name {_first_message(error)}").naming(field="name") from error


def _first_message(error: ValidationError) -> str:
    text = error.errors()[0]["msg"]
    return text[0].lower() + text[1:]
