"""The routes with which a browser logs in and out."""

from __future__ import annotations

from flask import Blueprint, Response, request

from monitor.logins import LoginSessions
from monitor.request_checks import json_object, require_json
from vaultdb.errors import BadRequest

_COOKIE_NAME = "vaultdb-monitor"


def session_id() -> str:
    """Return the session id in the current request's cookie, or an empty string."""
    return request.cookies.get(_COOKIE_NAME, "")


def create_blueprint(logins: LoginSessions) -> Blueprint:
    blueprint = Blueprint("logins", __name__, url_prefix="/api")

    @blueprint.post("/login")
    async def log_in() -> Response:
        """Take {"token": text}, and set the cookie that the other routes under /api require."""
        token = json_object().get("token")
        if not isinstance(token, str) or not token.isascii() or not token.isprintable() or not token.strip():
            raise BadRequest(
                'the request body must have a "token" field that is a non-empty string of printable ASCII characters'
            )
        return with_cookie(await logins.log_in(token.strip()))

    @blueprint.post("/logout")
    async def log_out() -> Response:
        require_json()
        logins.log_out(session_id())
        return with_cookie("", max_age=0)

    def with_cookie(value: str, max_age: int | None = None) -> Response:
        response = Response(status=204)
        # Without a path, the cookie applies to /api, also if a proxy serves that below a path of its own.
        response.set_cookie(
            _COOKIE_NAME, value, max_age, path=None, secure=logins.has_tls, httponly=True, samesite="Strict"
        )
        return response

    return blueprint
