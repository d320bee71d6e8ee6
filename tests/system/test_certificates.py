"""Tests on a real node that a client certificate has the rights of the token with the same name."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
import redis

from bench.harness.encrypted import TLS, EncryptedCluster
from tests.processes import PATIENCE_S
from vaultdb.net import tokens
from vaultdb.net.tls import Trust, connection

pytestmark = [pytest.mark.system, pytest.mark.long]


@pytest.fixture(scope="module")
def cluster() -> Iterator[EncryptedCluster]:
    cluster = EncryptedCluster(1, TLS)
    root = tokens.ensure_root_token(cluster.directory / "root.token")
    settings = {"client_certs": "optional", "tokens": "true", "root_token_sha256": root}
    settings["token_file"] = str(cluster.directory / "root.token")
    cluster.settings.extend(part for name, value in settings.items() for part in ("--set", f"security.{name}={value}"))
    with cluster as running:
        running.launch("put", "own/a", "1")
        yield running


def status(cluster: EncryptedCluster, path: str, *, shows: bool = True, **headers: str) -> int:
    """Return the HTTP status of a GET request. If `shows` is true, the client presents the certificate `client`."""
    keys = cluster.directory / "keys"
    client_files = [str(keys / name) for name in ("client.crt", "client.key") if shows]
    http = connection(cluster.host, cluster.base_port, Trust(str(keys / "ca.crt"), *client_files), PATIENCE_S)
    try:
        http.request("GET", path, headers=headers)
        return http.getresponse().status
    finally:
        http.close()


def test_a_certificate_has_the_rights_of_the_token_with_its_name(cluster: EncryptedCluster) -> None:
    """This holds for HTTP and the Redis protocol, until the token is revoked.

    Planted bug: the identity is taken from a header that a client can forge.
    """
    assert status(cluster, "/key/own/a") == 401, "nobody has made that token"
    cluster.launch("token", "create", "client", "--read", "own/")
    allowed = {"/key/own/a": 200, "/key/own/a?consistency=stale": 200, "/auth/self": 200, "/key/b": 403, "/digest": 403}
    assert {path: status(cluster, path) for path in allowed} == allowed
    assert status(cluster, "/key/own/a", shows=False) == 401
    assert status(cluster, "/key/own/a", shows=False, Authorization="Certificate 00 client") == 401
    assert status(cluster, "/key/own/a", Authorization="Bearer wrong") == 401, "a token that is shown counts alone"
    keys = cluster.directory / "keys"
    files = {"ssl_ca_certs": keys / "ca.crt", "ssl_certfile": keys / "client.crt", "ssl_keyfile": keys / "client.key"}
    port = cluster.ports(0)["native"]
    with redis.Redis(cluster.host, port, ssl=True, **{name: str(file) for name, file in files.items()}) as client:  # type: ignore[arg-type]
        assert client.get("own/a") == b"1"
        cluster.launch("token", "revoke", "client")
        with pytest.raises(redis.AuthenticationError):
            client.get("own/a")
    assert status(cluster, "/key/own/a") == 401
