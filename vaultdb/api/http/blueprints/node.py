"""The status, metrics, log level and disk of the node that receives the request."""

from typing import Annotated, Literal

from flask import Blueprint
from pydantic import Field
from typing_extensions import TypedDict

from vaultdb.api.auth.rights import ARCHIVE, MEMBERS, METRICS
from vaultdb.api.http.access import KEYS, PUBLIC, audited, current_backend, current_node, requires
from vaultdb.api.http.models import replies
from vaultdb.api.http.models.queries import LevelQuery, Prefix, between
from vaultdb.api.http.protocol import json_body, responses
from vaultdb.api.http.protocol.responses import HttpResponse
from vaultdb.api.http.server import greenlets
from vaultdb.api.http.signature import Reply
from vaultdb.api.model import admin_replies
from vaultdb.api.model.admin import UsageSpec
from vaultdb.api.model.results import Fields
from vaultdb.api.status import metrics
from vaultdb.api.status.rejoined import check_rejoined
from vaultdb.config import LogLevel
from vaultdb.errors import BadRequest, shown
from vaultdb.health.load import LoadReport
from vaultdb.health.status_model import Status
from vaultdb.runtime.loop_slices import checkpoint

blueprint = Blueprint("node", __name__)


@blueprint.get("/health/live")
@requires(PUBLIC)
async def live() -> replies.Live:
    """Return 200 while the process is running."""
    return {"live": True}


@blueprint.get("/health/ready")
@requires(PUBLIC)
async def ready() -> replies.Ready:
    """Return 200 if linearizable reads work."""
    with await current_backend().place():
        await current_backend().node.ready()
    return {"ready": True}


@blueprint.get("/health/rejoined")
@requires(PUBLIC)
async def rejoined() -> replies.Ready:
    """Return 200 if the node is ready, and has reached all working voters since it started."""
    backend = current_backend()
    with await backend.place():
        await backend.node.ready()
        if not backend.has_rejoined:
            await check_rejoined(backend.node)
            backend.has_rejoined = True
    return {"ready": True}


@blueprint.get("/status")
@requires(METRICS)
async def status() -> Annotated[Fields, Status]:
    """Return this node's status."""
    with await current_backend().place():
        return await current_node.status()


@blueprint.get("/metrics")
@requires(METRICS)
async def prometheus_metrics() -> Annotated[HttpResponse, Reply(media_type="text/plain")]:
    """Return Prometheus metrics."""
    with await current_backend().place():
        parts = []
        for part in metrics.exposition(await current_node.status()):
            parts.append(part)
            if greenlets.is_active():  # Other WSGI servers have no event loop.
                await checkpoint("encoding metrics")
        return responses.page(metrics.CONTENT_TYPE, b"".join(parts))


@blueprint.get("/load")
@requires(METRICS)
async def load() -> Annotated[Fields, LoadReport]:
    """List this node's busiest clients, busiest keys and slow requests."""
    return await current_node.load()


@blueprint.get("/digest")
@requires(METRICS, ARCHIVE)
async def digest() -> Annotated[Fields, admin_replies.Digest]:
    """Return a hash of this node's data."""
    with await current_backend().place():
        return (await current_node.digest())._asdict()


@json_body.model(example={"level": "debug"})
class NewLogLevel(TypedDict):
    level: LogLevel


@blueprint.put("/log-level")
@requires(MEMBERS)
@audited("log level changed")
async def set_log_level(body: NewLogLevel) -> Annotated[Fields, admin_replies.LogLevel]:
    """Change this node's log level until the next restart."""
    return await current_node.admin().set_log_level(body["level"])


class UsageQuery(LevelQuery):
    prefix: Prefix = Field(b"", description="Count only the keys with this prefix.")
    separator: Prefix = Field(b"/", description="The text that separates the segments of keys. The default is `/`.")
    separators: Prefix | None = Field(
        None, description="Instead of `separator`, characters of which any one ends a segment, such as `/:`."
    )
    order: Literal["size", "name"] = Field("size", description="List the largest entries, or all entries by name.")
    start: Prefix = Field(b"", description="The first key to include.")
    limit: Annotated[int, between(1, 1_000)] = Field(100, description="The maximum number of entries, 100 by default.")


@blueprint.get("/usage")
@requires(KEYS)
async def usage(query: UsageQuery) -> Annotated[Fields, admin_replies.Usage]:
    """Report key counts and sizes, grouped by path segment."""
    separator = query.separator
    if query.separators is not None:
        query.refuse("separator", because="cannot be combined with separators=")
        separator = b"\xff".join(map(str.encode, query.separators.decode()))  # see storage/reads/usage.py
    if not separator:
        raise BadRequest("the separator must not be empty; use the one in your keys, such as '/' or ':'")
    if query.start and not query.start.startswith(query.prefix):
        raise BadRequest(f"the start key {shown(query.start)} does not begin with the prefix {shown(query.prefix)}")
    spec = UsageSpec(query.prefix, query.start, separator, query.order == "name", query.limit, query.level)
    return await current_node.usage(spec)


@blueprint.get("/disk")
@requires(METRICS)
async def disk() -> Annotated[Fields, admin_replies.Disk]:
    """Report this node's disk usage."""
    return await current_node.admin().disk()


@blueprint.post("/compact")
@requires(MEMBERS)
@audited("compaction started")
async def compact() -> admin_replies.Compaction:
    """Start a compaction on this node."""
    return await current_node.admin().compact()


@blueprint.get("/compact")
@requires(MEMBERS)
async def compaction() -> admin_replies.Compaction:
    """Return the status of the latest compaction."""
    return await current_node.admin().compaction()
