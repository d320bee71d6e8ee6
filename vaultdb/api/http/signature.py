"""Reads from the annotations of a view what it accepts and returns. They validate requests and generate /openapi.json.

A variable of the path is a `str`, a `key: bytes`, or `Annotated[T, parse]`. A view may also have these parameters:

    query    a subclass of `Query`. Without it, the route accepts no query parameters.
    headers  a subclass of `RequestHeaders`. A write refuses conditions and idempotency keys that it does not declare.
    body     a TypedDict decorated with `json_body.model`, or `Annotated[T, Body(...)]`. Without it, a body is refused.

It returns a TypedDict. Any other dict or response is described as `Annotated[T, Model]` or `Annotated[T, Reply(...)]`.

flask-openapi3, APIFlask and spectree validate `request.args` and `request.get_json()`. By then, repeated JSON fields
and parameters that are not UTF-8 can no longer be detected, so this module calls pydantic itself.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from typing import Annotated, Any, get_args, get_origin

from typing_extensions import is_typeddict

from vaultdb import limits
from vaultdb.api.http.models.headers import ConditionalHeaders, RequestHeaders
from vaultdb.api.http.models.queries import Query
from vaultdb.api.http.protocol import checks, json_body
from vaultdb.api.http.protocol.checks import Headers


@dataclass(frozen=True)
class Body:
    model: Any = None
    """The model of the JSON. By default, it is the annotated type. `bytes` stands for a body that is not JSON."""
    bytes_max: int = limits.SMALL_BODY_BYTES_MAX
    parse: Callable[[bytes], Any] | None = None
    """Validates the body and converts it to the annotated type, if that is not the model itself."""
    is_optional: bool = False
    """Whether an empty body stands for `{}`."""


@dataclass(frozen=True)
class Reply:
    """Describes a successful response."""

    model: Any = None
    """The model of the JSON, or None if the response is never JSON."""
    status: int = 200
    headers: tuple[str, ...] = ()
    media_type: str = ""
    """The media type that the response can have instead of JSON."""
    item: Any = None
    """The model of each line or event, if that media type is a stream."""


class Signature:
    def __init__(self, view: Callable[..., Any]) -> None:
        self.annotations = annotations = inspect.get_annotations(view, eval_str=True)
        self.summary = " ".join((view.__doc__ or "").partition("\n\n")[0].split())
        self.query: type[Query] = annotations.get("query", Query)
        self.headers: type[RequestHeaders] = annotations.get("headers", RequestHeaders)
        self.body = Body(bytes_max=0, parse=bytes)
        if "body" in annotations:
            kind, body = get_args(annotations["body"]) or (annotations["body"], Body())
            self.body = replace(body, model=body.model or kind)
        self.reply = _reply_of(view.__name__, annotations.get("return"))
        parse = self.body.parse or partial(json_body.parse, self.body.model)
        self.parse_body: Callable[[bytes], Any] = (
            (lambda body: parse(body) if body else {}) if self.body.is_optional else parse
        )
        unsupported = {"Content-Range", *ConditionalHeaders.NAMES}.difference(self.headers.NAMES)
        self._unsupported = frozenset(name.lower().encode() for name in unsupported)

    def parse_head(self, method: str, query_string: bytes, headers: Headers) -> tuple[Any, Any]:
        """Return the arguments `query` and `headers`. Raises Rejected."""
        if method not in ("GET", "HEAD"):
            checks.check_write(headers)
            checks.reject_unsupported(headers, self._unsupported)
        query = self.query.parse(query_string)
        query.check_headers(headers)
        return query, self.headers(headers)


def _reply_of(view_name: str, returned: Any) -> Reply:
    if is_typeddict(returned):
        return Reply(returned)
    if get_origin(returned) is not Annotated:
        raise TypeError(
            f"the return type of the view function {view_name}() must be a TypedDict or Annotated[T, Model]"
        )
    kind, described = get_args(returned)
    reply = described if isinstance(described, Reply) else Reply(described)
    return replace(reply, model=kind) if is_typeddict(kind) else reply
