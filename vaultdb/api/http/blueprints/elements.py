"""Reads the elements of Redis collections."""

from contextlib import closing
from typing import Annotated

import msgspec
from flask import Blueprint
from pydantic import Field

from vaultdb import limits
from vaultdb.api.http.access import KEYS, current_node, requires
from vaultdb.api.http.models import replies
from vaultdb.api.http.models.queries import Key, LevelQuery, Revision, between
from vaultdb.api.http.protocol import responses
from vaultdb.api.http.protocol.checks import JSON_TYPE
from vaultdb.api.http.protocol.responses import HttpResponse
from vaultdb.api.resp.elements import ElementReader
from vaultdb.errors import NotFound, shown
from vaultdb.kv.store import REVISION_FIELD

blueprint = Blueprint("elements", __name__)


class ElementsQuery(LevelQuery):
    key: Key = Field(description="The key of a list, set, sorted set, stream or hash.", examples=["jobs"])
    offset: Revision = Field(0, description="The position of the first element, counted from 0.")
    limit: Annotated[int, between(1, limits.ELEMENTS_PAGE_MAX)] = Field(
        100, description="The maximum number of elements to return. The default is 100."
    )


@blueprint.get("/elements")
@requires(KEYS)
async def elements(query: ElementsQuery) -> Annotated[HttpResponse, replies.Elements]:
    """Read a page of a collection's elements."""
    with closing(current_node.page_reader([query.key])) as reader:
        current_node.reserve_reads(1)
        (found,) = await reader.open_view(query.level)
        if found is None:
            raise NotFound(f"there is no key {shown(query.key)}")
        page = await ElementReader(reader, query.key, found).page(query.offset, query.limit)
    return responses.page(JSON_TYPE, msgspec.json.encode({"revision": found[REVISION_FIELD], **page}))
