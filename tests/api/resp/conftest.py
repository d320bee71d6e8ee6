"""Provides one real node that all tests share."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from bench.harness.cluster import LocalCluster
from tests.api.resp.redis_server import find_valkey, redis_server
from tests.patient import PatientCluster


@pytest.fixture(scope="package")
def node() -> Iterator[LocalCluster]:
    with PatientCluster(1) as running:
        yield running


@pytest.fixture(scope="module")
def valkey_port() -> Iterator[int]:
    program = find_valkey()
    if program is None:
        pytest.skip("scripts are NOT compared with Valkey 9, which `make test-release` installs")
    with redis_server(program) as port:
        yield port
