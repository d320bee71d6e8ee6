"""The base classes and field types of the models that validate query strings."""

import re
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from functools import cached_property, lru_cache
from typing import Annotated, Any, Literal, Self
from urllib.parse import parse_qsl

from pydantic import BaseModel, ConfigDict, Field, ValidationError
from pydantic_core import CoreSchema, core_schema

from vaultdb import limits
from vaultdb.api.http.protocol.checks import Headers
from vaultdb.api.model.levels import NO_BOUND, REVISION_MAX, STALENESS_MS_MAX, ConsistencyLevel
from vaultdb.api.model.ranges import Range, range_from_bounds
from vaultdb.errors import BadRequest, shown
from vaultdb.kv import commands
from vaultdb.wire import ipc

_PARAMETERS_MAX = 16
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_LEAP_SECOND = re.compile(r"(?<=\d\d:\d\d:)60(\.\d+)?")


class FromText:
    """Annotates a field with the function that parses its text, and the JSON Schema of that text. The function raises
    Rejected, or ValueError with a message that follows the name of the parameter.
    """

    def __init__(self, parse: Callable[[str], object], **schema: Any) -> None:
        self._parse = parse
        self._schema = {"type": "string", **schema}

    def __get_pydantic_core_schema__(self, _source: object, _handler: object) -> CoreSchema:
        return core_schema.no_info_plain_validator_function(self._parse)

    def __get_pydantic_json_schema__(self, _schema: object, _handler: object) -> dict[str, Any]:
        return dict(self._schema)


def between(lowest: int, highest: int) -> FromText:
    """Accept only decimal digits. Pydantic's own integers may also have signs, spaces, underscores and points."""

    def parse(text: str) -> int:
        if not (text.isascii() and text.isdigit() and len(text) <= 20 and lowest <= int(text) <= highest):
            raise ValueError(f"must be a number from {lowest} to {highest}")
        return int(text)

    return FromText(parse, type="integer", format="int64", minimum=lowest, maximum=highest)


def parse_time(text: str) -> int:
    """Convert an RFC 3339 time to milliseconds since 1970, rounded down."""
    try:
        return (datetime.fromisoformat(_LEAP_SECOND.sub("59.999", text.upper())) - _EPOCH) // timedelta(milliseconds=1)
    except (ValueError, OverflowError, TypeError) as error:  # TypeError means that the offset is missing.
        message = f"is {shown(text)}; it must be a time such as 2026-12-20T10:32:00Z (in a URL, write + as %2B)"
        raise ValueError(message) from error


def _parse_key(text: str) -> bytes:
    commands.check_key(key := text.encode())
    return key


def _parse_flag(text: str) -> bool:
    if text not in ("true", "false"):
        raise ValueError(f"is {shown(text)}; it must be true or false")
    return text == "true"


Key = Annotated[bytes, FromText(_parse_key, minLength=1, maxLength=limits.KEY_BYTES_MAX)]
Prefix = Annotated[bytes, FromText(lambda text: _parse_key(text) if text else b"")]
Flag = Annotated[bool, FromText(_parse_flag, enum=["true", "false"])]
Revision = Annotated[int, between(0, REVISION_MAX)]
Time = Annotated[int, FromText(parse_time)]
TtlMs = Annotated[int, between(1, limits.TTL_MS_MAX)]


class Query(BaseModel):
    """The parameters of a route. This base class accepts none."""

    model_config = ConfigDict(frozen=True)

    @classmethod
    @lru_cache(maxsize=256)
    def parse(cls, query: bytes) -> Self:
        """Validate a query string. Raises Rejected, also for a parameter that is unknown, repeated or not UTF-8."""
        text = query.decode(errors="surrogateescape")
        try:
            pairs = parse_qsl(text, keep_blank_values=True, max_num_fields=_PARAMETERS_MAX, errors="surrogateescape")
        except ValueError as error:
            raise BadRequest(f"the query string has more than {_PARAMETERS_MAX} parameters") from error
        known = {field.alias or name: field for name, field in cls.model_fields.items()}
        given: dict[str, str] = {}
        for name, value in pairs:
            if name not in known:
                hint = (f"the valid parameters are {', '.join(known)}") if known else "this route takes no parameters"
                raise BadRequest(f"the parameter {shown(name)} is unknown; {hint}")
            if name in given:
                raise BadRequest(f'the parameter "{name}" is given twice')
            if re.search("[\udc80-\udcff]", value):
                raise BadRequest(f'the value of the parameter "{name}" is not valid UTF-8')
            given[name] = value
        try:
            return cls.model_validate(given)
        except ValidationError as error:
            first = error.errors()[0]
            name = str(first["loc"][0])
            reason = re.sub(r"^\w+ should", "must", first["msg"].removeprefix("Value error, "))
            raise BadRequest(f"the parameter {shown(name)} {reason if name in given else 'is missing'}") from None

    def check_headers(self, headers: Headers) -> None:
        """Raise BadRequest if a header conflicts with these parameters."""

    def refuse(self, *names: str, because: str) -> None:
        """Raise BadRequest if one of these parameters was given. `because` follows its name in the message."""
        if given := self.model_fields_set.intersection(names):
            raise BadRequest(f"{min(given).removesuffix('_')}= {because}")

    def moment(self, revision: str, time: str) -> tuple[int, int | None]:
        """Return the values of a revision parameter and of the alternative time, by default ipc.NOW and None."""
        if getattr(self, revision) is None:
            return ipc.NOW, getattr(self, time)
        self.refuse(time, because=f"cannot be combined with {revision}=")
        return getattr(self, revision), None


class FormatQuery(Query):
    """The parameter that every route with a JSON response accepts in addition to its own."""

    pretty: Annotated[bool, FromText(lambda text: _parse_flag(text or "true"), enum=["", "true", "false"])] = Field(
        False, description="Indent the JSON response. `?pretty` needs no value."
    )

    @classmethod
    def split(cls, query: bytes) -> tuple[bool, bytes]:
        """Return the value of `pretty`, and the rest of the query string. Raises Rejected."""
        pairs = query.split(b"&", _PARAMETERS_MAX)
        own = [pair for pair in pairs if pair.partition(b"=")[0] == b"pretty"]
        return cls.parse(b"&".join(own)).pretty, b"&".join(pair for pair in pairs if pair not in own)


class LevelQuery(Query):
    consistency: Literal["linearizable", "bounded", "session", "stale"] = Field(
        "linearizable", description="How up to date the result must be. The default is `linearizable`."
    )
    max_staleness_ms: Annotated[int, between(0, STALENESS_MS_MAX)] = Field(
        NO_BOUND, description="The maximum age of the result, for `consistency=bounded`."
    )
    min_revision: Revision = Field(0, description="Wait until this node has reached this revision.")

    @cached_property
    def level(self) -> ConsistencyLevel:
        if self.consistency != "bounded":
            self.refuse("max_staleness_ms", because="requires consistency=bounded")
        elif self.max_staleness_ms == NO_BOUND:
            raise BadRequest('consistency=bounded requires the parameter "max_staleness_ms"')
        if self.consistency == "session" and "min_revision" not in self.model_fields_set:
            raise BadRequest(
                'consistency=session requires the parameter "min_revision"; set it to the latest revision you have seen'
            )
        return ConsistencyLevel(self.consistency, self.max_staleness_ms, self.min_revision)


class ReadQuery(LevelQuery):
    revision: Revision | None = Field(None, description="Read the key as it was at this revision.")
    at: Time | None = Field(None, description="Read the key as it was at this time, such as `2026-12-20T10:32:00Z`.")

    @property
    def is_historical(self) -> bool:
        return self.revision is not None or self.at is not None


class RangeQuery(Query):
    prefix: Prefix | None = Field(
        None, description="Select the keys with this prefix. An empty prefix selects all keys.", examples=["price"]
    )
    start: Prefix | None = Field(None, description="The start of the range, inclusive.")
    end: Prefix | None = Field(None, description="The end of the range, exclusive.")

    @property
    def range(self) -> Range | None:
        """The selected range, or None if none of the three parameters was given."""
        bounds = {"prefix": self.prefix, "start": self.start, "end": self.end}
        return range_from_bounds({name: key for name, key in bounds.items() if key is not None})
