"""Leases, which expire several keys together, and sessions, which number exactly-once writes."""

from typing import Annotated

from flask import Blueprint
from pydantic import Field
from typing_extensions import TypedDict

from vaultdb.api.http.access import WRITE, commit, requires
from vaultdb.api.http.models import replies
from vaultdb.api.http.models.headers import WriteHeaders
from vaultdb.api.http.protocol import json_body, responses
from vaultdb.api.http.protocol.responses import HttpResponse
from vaultdb.api.http.signature import Reply
from vaultdb.api.model import operations
from vaultdb.api.model.idempotency import parse_session
from vaultdb.api.model.results import WriteResult
from vaultdb.kv import commands

blueprint = Blueprint("leases", __name__)

LeaseId = Annotated[int, operations.parse_lease]
SessionId = Annotated[bytes, lambda text: parse_session(text.encode())]


@json_body.model(example={"ttl_ms": 60_000})
class Lifetime(TypedDict):
    ttl_ms: Annotated[json_body.TtlMs, Field(description="The time after which it expires unless it is renewed.")]


@blueprint.post("/lease")
@requires(WRITE)
async def grant_lease(
    headers: WriteHeaders, body: Lifetime
) -> Annotated[HttpResponse, Reply(replies.Lease, 201, ("Location",))]:
    """Grant a lease."""
    command = operations.grant_lease(headers.idempotency_key, body["ttl_ms"])
    return _created("lease", f"{command.lease:x}", body, await commit(command, headers.idempotency_key))


@blueprint.delete("/lease/<id>")
@requires(WRITE)
async def revoke_lease(id: LeaseId, headers: WriteHeaders) -> Annotated[HttpResponse, replies.LeaseEnded]:
    """Revoke a lease and delete its keys."""
    result = await commit(commands.lease_revoke(id), headers.idempotency_key)
    return _changed(result, lease=f"{id:x}", deleted=result.keys)


@blueprint.post("/lease/<id>/keepalive")
@requires(WRITE)
async def renew_lease(id: LeaseId, headers: WriteHeaders) -> Annotated[HttpResponse, replies.Lease]:
    """Renew a lease."""
    result = await commit(commands.lease_keep(id), headers.idempotency_key)
    return _changed(result, lease=f"{id:x}", ttl_ms=result.body)


@blueprint.post("/session")
@requires(WRITE)
async def open_session(
    headers: WriteHeaders, body: Lifetime
) -> Annotated[HttpResponse, Reply(replies.SessionOpened, 201, ("Location",))]:
    """Open a session for exactly-once writes."""
    command = operations.open_session(headers.idempotency_key, body["ttl_ms"])
    return _created("session", command.session.hex(), body, await commit(command, headers.idempotency_key))


@blueprint.delete("/session/<id>")
@requires(WRITE)
async def close_session(id: SessionId, headers: WriteHeaders) -> Annotated[HttpResponse, replies.Session]:
    """Close a session."""
    return _changed(await commit(commands.session_close(id), headers.idempotency_key), session=id.hex())


@blueprint.post("/session/<id>/keepalive")
@requires(WRITE)
async def renew_session(id: SessionId, headers: WriteHeaders) -> Annotated[HttpResponse, replies.Session]:
    """Renew a session."""
    return _changed(await commit(commands.session_keep(id), headers.idempotency_key), session=id.hex())


def _created(kind: str, name: str, lifetime: Lifetime, result: WriteResult) -> HttpResponse:
    document = {kind: name, **lifetime, "revision": result.revision}
    return responses.write_document(document, result, 201, [(b"location", f"/{kind}/{name}".encode())])


def _changed(result: WriteResult, **fields: object) -> HttpResponse:
    return responses.write_document({**fields, "revision": result.revision}, result)
