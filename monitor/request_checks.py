"""Checks the current request: that its body is well formed, and that no web page of another site has sent it."""

from __future__ import annotations

import json
from typing import Any

from flask import request

from monitor import limits
from vaultdb.api.http.protocol.checks import reject_cross_site, reject_foreign_host
from vaultdb.api.http.server.loop_flask import current_call, raw_headers
from vaultdb.config import Config
from vaultdb.errors import BadRequest, TooLarge


def read_body(bytes_max: int) -> bytes:
    """Return the body. Raises BadRequest if it is longer than `bytes_max`."""
    call = current_call()
    assert call is not None, "internal error: the monitor must run on VaultDB's own HTTP server"
    try:
        return call.read_body(bytes_max)
    except TooLarge as error:
        raise BadRequest(str(error)) from error


def require_json() -> None:
    """Raise BadRequest unless the body is declared as JSON, which pages of other sites cannot do."""
    if request.mimetype != "application/json":
        raise BadRequest("the Content-Type must be application/json")


def json_object() -> dict[str, Any]:
    """Return the JSON object in the body. Raises BadRequest."""
    require_json()
    try:
        found = json.loads(read_body(limits.LOGIN_BYTES_MAX))
    except (ValueError, RecursionError) as error:
        raise BadRequest("the request body is not valid JSON") from error
    if not isinstance(found, dict):
        raise BadRequest("the request body must be a JSON object")
    return found


def require_same_site(config: Config) -> None:
    """Raise Forbidden for requests from pages of other sites.

    A site can also point its own name at this machine (DNS rebinding). That gains nothing if logins are required,
    because the browser sends the cookie only to the name that set it. Without logins, the Host header must be a trusted
    name.
    """
    reject_cross_site(raw_headers(), "make this request")
    if not config.security.tokens:
        reject_foreign_host(raw_headers(), config.trusted_hosts)
