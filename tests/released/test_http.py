"""HTTP and Redis protocol clients get the same responses as they got from each release."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import pytest

from bench.harness.nodes import StandaloneCluster
from tests.released import http_exchanges, redis_exchanges
from tests.released.releases import HTTP, NAMES, REDIS, RELEASES, read, releases_with
from tests.released.worlds import WORLDS

pytestmark = [pytest.mark.system, pytest.mark.long]
of_each_release = pytest.mark.parametrize("release", RELEASES, ids=NAMES)
WITH_REDIS = releases_with(REDIS)
of_each_with_redis = pytest.mark.parametrize("release", WITH_REDIS, ids=[release.name for release in WITH_REDIS])

ONE_NODE = "one node"
WORKING = (ONE_NODE, "tokens")
RECORDED = [(release, world) for release in RELEASES for world in WORKING if world in read(release, HTTP)]


class FailingCluster(NamedTuple):
    """A cluster in a failure state. Writes cannot complete, so all tests can share it."""

    world: str
    cluster: StandaloneCluster


@pytest.fixture(scope="module", params=["true", "false"], ids=["fast path", "flask"])
def fast_path(request: pytest.FixtureRequest) -> dict[str, str]:
    return {"api.fast_path": request.param}


@pytest.fixture(scope="module", params=[world for world in WORLDS if world not in WORKING])
def failing(request: pytest.FixtureRequest, fast_path: dict[str, str]) -> Iterator[FailingCluster]:
    with WORLDS[request.param](**fast_path) as cluster:
        yield FailingCluster(request.param, cluster)


def check_http(release: Path, world: str, cluster: StandaloneCluster) -> None:
    faults = list(http_exchanges.Client(cluster.base_port).faults(read(release, HTTP)[world]))
    assert not faults, "\n".join(faults)


def check_redis(release: Path, world: str, cluster: StandaloneCluster) -> None:
    with redis_exchanges.Client(cluster.ports(0)["native"]) as client:
        faults = list(client.faults(read(release, REDIS)[world]))
    assert not faults, "\n".join(faults)


@pytest.mark.parametrize(("release", "world"), RECORDED, ids=[f"{one.name}-{world}" for one, world in RECORDED])
def test_requests_are_answered_as_before(release: Path, world: str, fast_path: dict[str, str]) -> None:
    with WORLDS[world](**fast_path) as cluster:
        check_http(release, world, cluster)


@of_each_with_redis
def test_commands_of_redis_are_answered_as_before(release: Path) -> None:
    with WORLDS[ONE_NODE]() as cluster:
        check_redis(release, ONE_NODE, cluster)


@of_each_release
def test_requests_are_refused_as_before(release: Path, failing: FailingCluster) -> None:
    check_http(release, *failing)


@of_each_with_redis
def test_commands_of_redis_are_refused_as_before(release: Path, failing: FailingCluster) -> None:
    check_redis(release, *failing)
