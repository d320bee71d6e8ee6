"""Calls the extensions' setup functions, and points the application at their templates, static files and data."""

from __future__ import annotations

import inspect
import pkgutil
import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import flask
from werkzeug.routing import Map

from vaultdb.api.extensions.views import report_vault_errors
from vaultdb.config import NodeConfig
from vaultdb.errors import ConfigInvalid
from vaultdb.runtime.logs import logger

Extension = str | Callable[[flask.Flask], object]
"""A setup function, or its name as "module:function"."""


def instance_dir_of(node: NodeConfig) -> Path:
    """Return the node's `instance_path`. It is beside the node's own directory, which a rebuild or restore replaces."""
    wanted = (node.config.data_path / f"{node.name}.instance").absolute()
    if node.config.api.extensions and (earlier := Path(flask.Flask("vaultdb.api").instance_path)).is_dir():
        event = "the instance folder is inside VaultDB's installation; stop the node and move it"
        logger("api.http").warning(event, path=str(earlier), move_to=str(wanted))
        return earlier
    return wanted


def load_extensions(app: flask.Flask, extensions: Sequence[Extension]) -> None:
    """Pass the application, which has only its built-in routes, to each function. Raises ConfigInvalid."""
    built_in = Map([rule.empty() for rule in app.url_map.iter_rules()], converters=app.url_map.converters)
    report_vault_errors(app)
    has_files = False
    for number, extension in enumerate(extensions):
        with _reporting_failure(extension):
            init_app = pkgutil.resolve_name(extension) if isinstance(extension, str) else extension
            if inspect.iscoroutinefunction(init_app):
                raise TypeError("an extension's setup function must not be async")
            if file := getattr(inspect.getmodule(init_app), "__file__", None):
                root = Path(file).absolute().parent
                if not has_files:
                    app.root_path = app.config.root_path = str(root)
                    has_files = (root / "templates").is_dir() or (root / "static").is_dir()
                else:
                    templates = flask.Blueprint(f"templates{number}", __name__, template_folder=root / "templates")
                    app.register_blueprint(templates)
                if not app.has_static_folder and (root / "static").is_dir():
                    app.static_folder = str(root / "static")
            init_app(app)
    if app.has_static_folder and "static" not in app.view_functions:
        app.add_url_rule(f"{app.static_url_path}/<path:filename>", "static", app.send_static_file)
    _warn_of_overlaps(app, built_in)


@contextmanager
def _reporting_failure(extension: Extension) -> Iterator[None]:
    try:
        yield
    except (Exception, SystemExit) as error:
        logger("api.http").error("extension failed", extension=extension, exc_info=error)
        reason = f"{type(error).__name__}: {error}"
        if type(error) in (TypeError, ValueError, ModuleNotFoundError):  # Their messages are clear without the type.
            reason = str(error) or reason
        fault = f'cannot load "{extension}" ({reason}); fix the extension or remove it from this setting'
        raise ConfigInvalid("api.extensions", [fault]) from error


def _warn_of_overlaps(app: flask.Flask, built_in: Map) -> None:
    endpoints, matcher = {rule.endpoint for rule in built_in.iter_rules()}, built_in.bind("")
    for rule in app.url_map.iter_rules():
        example, methods = re.sub("<[^>]*>", "1", rule.rule), set(rule.methods or ["GET"]) - {"OPTIONS"}
        if rule.endpoint not in endpoints and any(matcher.test(example, method) for method in methods):
            event = "an extension's route overlaps a built-in route, so one hides the other; give it another path"
            logger("api.http").warning(event, route=rule.rule, endpoint=rule.endpoint)
