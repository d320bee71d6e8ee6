"""The descriptions of the API. They need no token, so each is built only once.

Generating the schemas would stall the event loop, so those views are plain functions, which run in a thread.
"""

import json
import threading
from functools import lru_cache
from typing import Annotated, Any

from flask import Blueprint, current_app

from vaultdb import __version__
from vaultdb.api.http import docs_page, openapi
from vaultdb.api.http.access import PUBLIC, requires
from vaultdb.api.http.models import replies
from vaultdb.api.http.protocol import responses
from vaultdb.api.http.protocol.responses import HttpResponse
from vaultdb.api.http.signature import Reply

blueprint = Blueprint("docs", __name__)
_building = threading.Lock()


@blueprint.get("/")
@requires(PUBLIC)
async def index() -> Annotated[HttpResponse, replies.Index]:
    """List the routes."""
    return _index(_routes())


@blueprint.get("/openapi.json")
@requires(PUBLIC)
def openapi_document() -> Annotated[HttpResponse, dict[str, Any]]:
    """Describe the API in OpenAPI 3.1."""
    with _building:
        return _document(_routes())


@blueprint.get("/docs")
@requires(PUBLIC)
def docs() -> Annotated[HttpResponse, Reply(media_type="text/html")]:
    """Describe the API, with examples."""
    with _building:
        return _page(_routes())


def _routes() -> tuple[openapi.Route, ...]:
    return tuple(current_app.extensions[openapi.ROUTES_KEY].values())


@lru_cache(maxsize=1)
def _index(routes: tuple[openapi.Route, ...]) -> HttpResponse:
    listed = [
        {
            "path": path,
            "methods": sorted(current_app.url_map.bind("").allowed_methods(path)),
            "what": " ".join(f"{route.method}: {route.signature.summary}" for route in routes if route.path == path),
        }
        for path in dict.fromkeys(route.path for route in routes)
    ]
    links = {"status": "/status", "metrics": "/metrics", "live": "/health/live", "ready": "/health/ready"}
    return responses.document({"name": "VaultDB", "version": __version__, "routes": listed, "links": links})


@lru_cache(maxsize=1)
def _document(routes: tuple[openapi.Route, ...]) -> HttpResponse:
    return responses.document(openapi.document(routes))


@lru_cache(maxsize=1)
def _page(routes: tuple[openapi.Route, ...]) -> HttpResponse:
    page = docs_page.render(routes, json.loads(_document(routes).body))
    return responses.page(b"text/html; charset=utf-8", page.encode())
