"""The requests of the archiver. They arrive every second, so they are not audited."""

from typing import Annotated

from flask import Blueprint
from pydantic import Field, create_model

from vaultdb import limits
from vaultdb.api.auth.rights import ARCHIVE
from vaultdb.api.http.access import current_node, requires
from vaultdb.api.http.models import replies
from vaultdb.api.http.models.queries import Query, between
from vaultdb.api.http.protocol import responses
from vaultdb.api.http.protocol.responses import HttpResponse
from vaultdb.api.http.signature import Body, Reply
from vaultdb.api.model import admin_replies
from vaultdb.api.model.admin import ArchiverClaim
from vaultdb.api.model.results import Fields
from vaultdb.api.model.token_requests import parse
from vaultdb.config import STRICT
from vaultdb.errors import BadRequest
from vaultdb.health.status_model import ArchiverStatus
from vaultdb.wire.codec import pack

blueprint = Blueprint("archiver", __name__)

_MSGPACK = "application/vnd.msgpack"
_NUMBER_MAX = 2**53 - 1
_Name = Annotated[str, Field(pattern="^[A-Za-z0-9][A-Za-z0-9._-]{0,99}$")]
_Number = Annotated[int, Field(ge=0, le=_NUMBER_MAX)]
_Fault = Annotated[str, Field(max_length=limits.ARCHIVER_FAULT_CHARACTERS_MAX)] | None


class LogQuery(Query):
    after: Annotated[int, between(0, _NUMBER_MAX)] | None = Field(None, description="The last index that is archived.")


class OwnerQuery(Query):
    owner: _Name = Field(description="The name of the archiver.", examples=["vault0"])


class ClaimQuery(OwnerQuery):
    timeline: _Name = Field(description="The name for the cluster's timeline, if it has none yet.", examples=["first"])
    abandon: _Name | None = Field(None, description="A timeline that the new one must replace.")


# A status is parsed leniently, but a report must have all its fields, within limits.
_BOUNDED: dict[object, object] = {str: _Name, int: _Number, str | None: _Fault}
_REPORTED: Fields = {
    name: (_BOUNDED[field.annotation], Field(description=field.description))
    for name, field in ArchiverStatus.model_fields.items()
}
ArchiverReport = create_model("ArchiverReport", __config__=STRICT, **_REPORTED, lag_ms=(_Number | None, ...))


def _parse_report(body: bytes) -> Fields:
    try:
        return parse(ArchiverReport, body).model_dump()
    except BadRequest as error:
        raise error.naming(field=error.about.get("field", "the body")) from None


@blueprint.get("/cluster/log")
@requires(ARCHIVE)
async def read_log(query: LogQuery) -> Annotated[HttpResponse, Reply(media_type=_MSGPACK)]:
    """Return committed log entries to the archiver.

    The map has the next `entries`, and the cluster's `index`, `revision`, `time_ms`, `timeline` and `cluster_id`. The
    status is 410 if the node no longer has those entries.
    """
    return responses.page(_MSGPACK.encode(), pack(await current_node.admin().read_log(query.after)))


@blueprint.put("/cluster/archiver")
@requires(ARCHIVE)
async def claim(query: ClaimQuery) -> admin_replies.Archiver:
    """Acquire or renew the archiver's lease."""
    return await current_node.admin().claim_archiver(ArchiverClaim(query.owner, query.timeline, query.abandon))


@blueprint.delete("/cluster/archiver")
@requires(ARCHIVE)
async def release(query: OwnerQuery) -> admin_replies.Released:
    """Release the archiver's lease."""
    return await current_node.admin().release_archiver(query.owner)


@blueprint.put("/cluster/archiver/report")
@requires(ARCHIVE)
async def report(
    body: Annotated[Fields, Body(ArchiverReport, limits.ADMIN_BODY_BYTES_MAX, _parse_report)],
) -> Annotated[Fields, replies.NoFields]:
    """Report the archive's status to this node."""
    return await current_node.admin().report_archiver(body)
