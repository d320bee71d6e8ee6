"""The cluster's members, health, format versions and backups.

Only the form of a membership change is checked here. The leader decides whether it is allowed.
"""

import re
from typing import Annotated, Any, Literal, NotRequired

from flask import Blueprint, request
from pydantic import Field
from typing_extensions import TypedDict

from vaultdb import limits
from vaultdb.api.auth.rights import ARCHIVE, BACKUP, JOIN, MEMBERS, METRICS
from vaultdb.api.http.access import ANY_TOKEN, audited, current_node, requires
from vaultdb.api.http.models import replies
from vaultdb.api.http.models.queries import Query
from vaultdb.api.http.protocol import json_body
from vaultdb.api.http.server.loop_flask import StreamResponse, cancel_on_disconnect
from vaultdb.api.http.signature import Body, Reply
from vaultdb.api.model import admin_replies
from vaultdb.api.model.results import Fields
from vaultdb.config import Host, MemberId, Name, Port
from vaultdb.errors import BadRequest, shown
from vaultdb.health.status_model import Members

blueprint = Blueprint("cluster", __name__)

CHANGES_MAX = 64
_TAR = "application/x-tar"
_BACKUP_HEADERS = ("Vaultdb-Revision", "Vaultdb-Applied-Index", "Content-Disposition")


class StaleQuery(Query):
    consistency: Literal["linearizable", "stale"] = Field(
        "linearizable", description="With `stale`, this node responds from its own state, even without a leader."
    )


@json_body.model()
class NewMember(TypedDict):
    change: Literal["add"]
    name: Name
    host: Host
    http_port: Port
    peer_port: Port
    native_port: Port
    id: NotRequired[MemberId]
    public_key: NotRequired[Annotated[str, Field(max_length=64)]]
    spare: NotRequired[bool]


@json_body.model()
class SpareChange(TypedDict):
    change: Literal["spare"]
    id: MemberId
    spare: NotRequired[Annotated[bool, Field(description="With false, the learner stops being a spare.")]]


@json_body.model(example={"change": "promote", "id": 5})
class MemberChange(TypedDict):
    change: Literal["promote", "demote", "remove"]
    id: MemberId


def _parse_change(members: Any) -> Fields:
    change = dict(members).get("change") if type(members) is tuple else "add"
    if change not in ("add", "promote", "demote", "spare", "remove"):
        raise BadRequest('the field "change" must be "add", "promote", "demote", "spare" or "remove"').naming(
            field="change"
        )
    return json_body.validate({"add": NewMember, "spare": SpareChange}.get(change, MemberChange), members)


@json_body.model()
class MemberChanges(TypedDict):
    changes: Annotated[
        list[MemberChange | NewMember | SpareChange], Field(min_length=1), json_body.items("changes", _parse_change)
    ]


def parse_changes(body: bytes) -> list[Fields]:
    members = json_body.parse_members(body, 'a JSON object such as {"change": "promote", "id": 5}')
    if "changes" not in dict(members):
        return [_parse_change(members)]
    changes: list[Fields] = json_body.validate_body(MemberChanges, members, CHANGES_MAX)["changes"]
    if not changes:
        raise BadRequest('the field "changes" must be a non-empty array')
    return changes


@blueprint.get("/cluster/members")
@requires(ANY_TOKEN)
async def members(query: StaleQuery) -> Annotated[Fields, Members]:
    """List the members."""
    return await current_node.members(is_stale=query.consistency == "stale")


@blueprint.post("/cluster/members")
@requires(MEMBERS, JOIN)
@audited("change of members")
async def change_members(
    body: Annotated[
        list[Fields],
        Body(MemberChange | NewMember | SpareChange | MemberChanges, limits.ADMIN_BODY_BYTES_MAX, parse_changes),
    ],
) -> Annotated[Fields, Members]:
    """Add, promote, demote or remove members."""
    return await current_node.admin().change_members(body)


def _parse_member_id(text: str) -> int:
    if not (re.fullmatch("[0-9]{1,5}", text) and int(text) <= 10_000):
        raise BadRequest(f"the member id in the path is {shown(text)}; it must be a number from 0 to 10000")
    return int(text)


@blueprint.delete("/cluster/members/<id>")
@requires(MEMBERS)
@audited("change of members")
async def remove_member(id: Annotated[int, _parse_member_id]) -> Annotated[Fields, Members]:
    """Remove a member."""
    return await current_node.admin().change_members([{"change": "remove", "id": id}])


@json_body.model(example={"id": 2})
class NewLeader(TypedDict, total=False):
    id: Annotated[MemberId, Field(description="By default, the leader chooses the most suitable voter.")]


@blueprint.post("/cluster/leader")
@requires(MEMBERS)
@audited("leadership handed over")
async def transfer_leadership(
    body: Annotated[NewLeader, Body(bytes_max=limits.ADMIN_BODY_BYTES_MAX, is_optional=True)],
) -> Annotated[Fields, admin_replies.Leader]:
    """Transfer leadership."""
    return await current_node.admin().transfer_leadership(body.get("id"))


@blueprint.get("/cluster/health")
@requires(METRICS)
async def health() -> Annotated[Fields, admin_replies.Health]:
    """Report problems, even without a leader."""
    scheme, _, token = request.headers.get("Authorization", "").partition(" ")
    return await current_node.health(token.strip() if scheme.lower() == "bearer" else "")


@blueprint.get("/cluster/version")
@requires(ANY_TOKEN)
async def versions() -> Annotated[Fields, admin_replies.Versions]:
    """List the active and supported format versions."""
    return await current_node.versions()


@blueprint.post("/cluster/version")
@requires(MEMBERS)
@audited("newer formats switched on")
async def upgrade(
    body: Annotated[replies.NoFields, Body(is_optional=True)],  # noqa: ARG001
) -> Annotated[Fields, admin_replies.Versions]:
    """Activate the newest formats that all members support."""
    return await current_node.admin().upgrade()


@blueprint.post("/cluster/backup")
@requires(BACKUP, ARCHIVE)
@audited("backup")
async def backup(query: StaleQuery) -> Annotated[StreamResponse, Reply(headers=_BACKUP_HEADERS, media_type=_TAR)]:
    """Stream a backup."""
    cancel_on_disconnect()
    opened = await current_node.backup(is_stale=query.consistency == "stale")
    manifest = opened.manifest
    headers = {
        "Content-Length": opened.size_bytes,
        "Content-Disposition": f'attachment; filename="vaultdb-{manifest.cluster}-{manifest.revision}.tar"',
        "Vaultdb-Revision": manifest.revision,
        "Vaultdb-Applied-Index": manifest.index,
    }
    return StreamResponse(opened.chunks_from_thread(), opened.close, headers=headers, content_type=_TAR)
