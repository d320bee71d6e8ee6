"""Reports the errors of extensions' views, and other sites' writes to them."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

import flask
from flask import current_app, g, request

from vaultdb.errors import VaultError
from vaultdb.runtime.logs import logger


def warn_of_cross_site_write() -> None:
    """Log the first write of another site's page to a public route, which may need that, as for single sign-on."""
    if request.endpoint not in (warned := current_app.extensions.setdefault(__name__, set())):
        warned.add(request.endpoint)
        event = "a page from another site has written to a public route; add CSRF protection if that is not wanted"
        logger("api.http").warning(event, route=str(request.url_rule))


def report_vault_errors(app: flask.Flask) -> None:
    """Pass a VaultError that ends an extension's view to the teardown functions, which might otherwise commit half of
    the view's work. Flask counts it as handled, because the API's handler gives it a status.
    """
    handlers = app.error_handler_spec[None][None]
    respond = handlers[VaultError]

    @app.errorhandler(VaultError)
    def record(error: VaultError) -> Any:
        if "reached_extension_view" in g:
            if Exception in handlers:  # The API's handler must not hide the extension's own.
                return app.ensure_sync(handlers[Exception])(error)
            g.uncaught_vault_error = error
            if error.http_status >= 500:
                flask.got_request_exception.send(app, _async_wrapper=app.ensure_sync, exception=error)
        return respond(error)

    def tear_down(method: Callable[..., None], *arguments: Any, **options: Any) -> None:
        if arguments and arguments[-1] is None:
            arguments = (*arguments[:-1], g.get("uncaught_vault_error"))
        method(*arguments, **options)

    for name in ("do_teardown_request", "do_teardown_appcontext"):
        setattr(app, name, partial(tear_down, getattr(app, name)))
