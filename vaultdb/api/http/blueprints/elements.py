"""Reads the elements of Redis collections."""

from contextlib import closing
from typing import Annotated

import msgspec
from flask import Blueprint
from pydantic import Field

from vaultdb import limits
from vaultdb.api.http.access import KEYS, current_node, requires
from vaultdb.api.http.models import replies
from vaultdb.api.http.models.queries import Flag, Key, LevelQuery, Prefix, Revision, between
from vaultdb.api.http.protocol import responses
from vaultdb.api.http.protocol.checks import JSON_TYPE
from vaultdb.api.http.protocol.responses import HttpResponse
from vaultdb.api.resp.elements import ElementReader
from vaultdb.errors import NotFound, shown
from vaultdb.kv.store import REVISION_FIELD

blueprint = Blueprint("elements", __name__)


class ElementsQuery(LevelQuery):
    key: Key = Field(description="The key of a list, set, sorted set, stream or hash.", examples=["jobs"])
    offset: Revision | None = Field(
        None,
        description="The position to start at, counted from 0. The default is the first, or with `reverse` the last.",
    )
    id: str | None = Field(
        None, description="In a stream, the id to start at, instead of `offset`. A leading `(` excludes it."
    )
    reverse: Flag = Field(False, description="Read towards the first element.")
    group: Prefix | None = Field(
        None, description="In a stream, also return the consumers and the oldest pending entries of this group."
    )
    limit: Annotated[int, between(1, limits.ELEMENTS_PAGE_MAX)] = Field(
        100, description="The maximum number of elements to return. The default is 100."
    )


@blueprint.get("/elements")
@requires(KEYS)
async def elements(query: ElementsQuery) -> Annotated[HttpResponse, replies.Elements]:
    """Read a page of a collection's elements."""
    if query.id is not None:
        query.refuse("offset", because="cannot be combined with id=")
    with closing(current_node.page_reader([query.key])) as reader:
        current_node.reserve_reads(1)
        (found,) = await reader.open_view(query.level)
        if found is None:
            raise NotFound(f"there is no key {shown(query.key)}")
        collection = ElementReader(reader, query.key, found)
        page = await collection.page(query.offset if query.id is None else query.id, query.limit, query.reverse)
        if query.group is not None:
            page["group"] = await collection.group(query.group, query.limit)
    return responses.page(JSON_TYPE, msgspec.json.encode({"revision": found[REVISION_FIELD], **page}))
