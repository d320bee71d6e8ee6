"""Restricts hooks to the routes that extensions have added."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

import flask


@contextmanager
def own_routes_only(app: flask.Flask) -> Iterator[None]:
    """Make the built-in routes skip the `before_request`, `after_request` and `teardown_request` hooks that are
    registered in the `with` block.
    """

    def call(hook: Callable[..., Any], *arguments: Any) -> Any:
        if flask.request.endpoint in getattr(app, "routes", ()):
            return arguments[0] if arguments else None  # An `after_request` hook must return the response.
        return app.ensure_sync(hook)(*arguments)

    tables: list[Any] = [app.before_request_funcs, app.after_request_funcs, app.teardown_request_funcs]
    earlier = [list(table[None]) for table in tables]
    yield
    for table, kept in zip(tables, earlier, strict=True):
        table[None] = [hook if hook in kept else partial(call, hook) for hook in table[None]]
