"""Extensions get their own folders, and are warned of overlapping routes."""

from __future__ import annotations

import flask
import pytest
from structlog.testing import capture_logs

from vaultdb import config
from vaultdb.api.extensions.loading import instance_dir_of
from vaultdb.api.http.app import create_app
from vaultdb.testing import MemoryNode

MODULE = """
import flask

def init_app(app):
    app.add_url_rule(f"/{__name__}", __name__, lambda: flask.render_template(f"{__name__}.html"))
"""


def test_templates_and_static_files_are_beside_the_modules(tmp_path, monkeypatch) -> None:
    files = {"rates_desk/static/a.css": "css"}
    for name in ("bond_desk", "rates_desk"):
        files |= {f"{name}/__init__.py": MODULE, f"{name}/templates/{name}.html": name}
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    monkeypatch.syspath_prepend(tmp_path)
    with MemoryNode() as node:
        app = node.create_app("flask_cors:CORS", "bond_desk:init_app", "rates_desk:init_app")
        for path, text in {"/bond_desk": "bond_desk", "/rates_desk": "rates_desk", "/static/a.css": "css"}.items():
            assert app.test_client().get(path, buffered=True).text == text
    assert app.root_path == str(tmp_path / "bond_desk")


def test_an_existing_instance_folder_stays_in_use(tmp_path, monkeypatch) -> None:
    (tmp_path / "c.toml").write_text(
        f'data_dir = "{tmp_path}"\n[api]\nextensions = ["a:b"]\n'
        '[[node]]\nid = 0\nname = "n"\nhost = "127.0.0.1"\nhttp_port = 2001\npeer_port = 2002\nnative_port = 2003'
    )
    node, earlier = config.load(tmp_path / "c.toml", environment={}).node(0), tmp_path / "earlier"
    monkeypatch.setattr(flask.Flask, "auto_find_instance_path", lambda _: str(earlier))
    with capture_logs() as lines:
        assert instance_dir_of(node) == tmp_path / "n.instance"
        earlier.mkdir()
        assert instance_dir_of(node) == earlier
    assert [line["move_to"] for line in lines] == [str(tmp_path / "n.instance")]


@pytest.mark.parametrize(
    ("method", "path", "overlaps"),
    [("GET", "/", True), ("PUT", "/key/<name>", True), ("POST", "/metrics", False), ("GET", "/<path:rest>", False)],
)
def test_an_overlapping_route_is_reported(method: str, path: str, overlaps: bool) -> None:
    with capture_logs() as lines:
        create_app([lambda app: app.route(path, methods=[method])(lambda: "")])
    assert [line["route"] for line in lines] == [path] * overlaps
