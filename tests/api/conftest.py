"""Fixtures for the api tests."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.api.backends import Backends
from tests.api.frontends import FlaskFrontend, Frontend, HttpFrontend, ServiceFrontend
from tests.api.node import close_nodes
from tests.api.server import ApiServer
from tests.certificates import made_certificates


@pytest.fixture(autouse=True)
def _close_nodes() -> Iterator[None]:
    yield
    close_nodes()


@pytest.fixture(scope="session")
def server() -> Iterator[ApiServer]:
    """One real api process for all tests that neither stop it nor wait for a timeout."""
    server = ApiServer(connections_max=200)
    try:
        yield server.wait_until_up()
    finally:
        server.close()


@pytest.fixture(scope="session")
def tls_server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ApiServer]:
    """A shared api process like `server`, but with TLS."""
    files = made_certificates(tmp_path_factory.mktemp("keys"))
    server = ApiServer(connections_max=200, security=files)
    try:
        yield server.wait_until_up()
    finally:
        server.close()


@pytest.fixture
def backends(server: ApiServer) -> Iterator[Backends]:
    """The shared server's store, initially empty. The server must still be alive after the test."""
    server.backends.reset()
    yield server.backends
    assert server.request("GET", "/health/live").status == 200, "the server did not survive"


def _frontend(request: pytest.FixtureRequest) -> Frontend:
    if request.param in ("server", "tls"):
        server: ApiServer = request.getfixturevalue("server" if request.param == "server" else "tls_server")
        server.backends.reset()
        return server
    return {"flask": FlaskFrontend, "service": ServiceFrontend, "http": HttpFrontend}[request.param]()


FRONTENDS = [
    "flask",
    "http",
    pytest.param("service", marks=pytest.mark.long),
    pytest.param("server", marks=(pytest.mark.system, pytest.mark.long)),
    pytest.param("tls", marks=(pytest.mark.system, pytest.mark.long)),
]


@pytest.fixture(params=FRONTENDS)
def frontend(request: pytest.FixtureRequest) -> Frontend:
    """Each front end of the HTTP API in turn, over an empty store."""
    return _frontend(request)


@pytest.fixture(params=["flask", "http", "service"])
def fake_frontend(request: pytest.FixtureRequest) -> Frontend:
    """Each of the in-process front ends in turn, over an empty store."""
    return _frontend(request)
