"""The monitor's Flask application. It serves the page, and combines the blueprints under /api."""

from __future__ import annotations

from pathlib import Path

from flask import Flask, Response, jsonify, request
from werkzeug.exceptions import HTTPException, MethodNotAllowed

from monitor import key_proxy, login_api, silence_api, state_api
from monitor.logins import LoginSessions
from vaultdb import errors
from vaultdb.api.http.server.loop_flask import LoopFlask

PAGE_DIRECTORY = Path(__file__).parent / "page"
_CONTENT_TYPES = {
    ".html": "text/html; charset=utf-8",
    ".js": "text/javascript; charset=utf-8",
    ".css": "text/css; charset=utf-8",
    ".svg": "image/svg+xml",
}
_SECURITY_HEADERS = {
    "Content-Security-Policy": "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self';"
    " connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
    "X-Content-Type-Options": "nosniff",
    "Referrer-Policy": "no-referrer",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Cross-Origin-Opener-Policy": "same-origin",
}


def create_app(
    feed: state_api.StateFeed, logins: LoginSessions | None = None, silences: silence_api.SilenceApi | None = None
) -> Flask:
    """Create the application. `logins` is None if the cluster requires no tokens; the page is then open to everyone."""
    app = LoopFlask(__name__, static_folder=None)
    app.config.update(PROVIDE_AUTOMATIC_OPTIONS=False, PROPAGATE_EXCEPTIONS=True)  # The server logs unexpected errors.
    app.url_map.merge_slashes = False
    app.register_blueprint(state_api.create_blueprint(feed, logins))
    app.register_blueprint(key_proxy.create_blueprint(feed.collector, logins))
    if logins is not None:
        app.register_blueprint(login_api.create_blueprint(logins))
    if silences is not None:
        app.register_blueprint(silence_api.create_blueprint(silences))
    app.register_error_handler(errors.VaultError, _problem)
    for status in (404, 405):
        app.register_error_handler(status, _routing_problem)
    app.after_request(_add_headers)

    # The files are read once, so that installing a new release does not change the page of a running monitor.
    files = {path.name: path.read_bytes() for path in PAGE_DIRECTORY.iterdir() if path.suffix in _CONTENT_TYPES}

    @app.get("/")
    @app.get(f"/<any({','.join(files)},favicon.ico):name>")
    async def page(name: str = "index.html") -> Response:
        name = "favicon.svg" if name == "favicon.ico" else name
        response = Response(files[name], content_type=_CONTENT_TYPES[Path(name).suffix])
        response.cache_control.no_cache = True
        response.add_etag()
        response.make_conditional(request)
        return response

    @app.get("/health/live")
    async def live() -> dict[str, str]:
        return {"status": "live"}

    return app


def _add_headers(response: Response) -> Response:
    response.headers.update(_SECURITY_HEADERS)
    response.headers.setdefault("Cache-Control", "no-store")
    return response


def _problem(error: errors.VaultError) -> Response:
    fields = {"title": error.title, "status": error.http_status, "detail": str(error), "code": error.code}
    if request.path.startswith("/api/"):  # Elsewhere, clients would take the monitor for a node.
        fields["outcome"] = "rejected" if isinstance(error, errors.Rejected) else "unknown"
    response = jsonify(type="about:blank", **fields)
    response.status_code, response.content_type = error.http_status, "application/problem+json"
    if error.retry_after_s is not None:
        response.headers["Retry-After"] = str(error.retry_after_s)
    return response


def _routing_problem(error: HTTPException) -> Response:
    if not isinstance(error, MethodNotAllowed):
        return _problem(errors.NotFound("there is no such page; the monitor is at /"))
    allowed = ", ".join(sorted(error.valid_methods or ()))
    response = _problem(errors.MethodNotAllowed(request.method, allowed))
    response.headers["Allow"] = allowed
    return response
