"""HTTP and the Redis protocol over TLS, on a real api process."""

from __future__ import annotations

import asyncio
import http.client
import os
import socket
import ssl
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import redis

from tests.api.server import ApiServer
from tests.certificates import made_certificates, renew, security_in
from tests.processes import PATIENCE_S, wait_until
from vaultdb import AsyncClient, Client
from vaultdb.cluster.provisioning import authority
from vaultdb.cluster.provisioning.authority import CERTIFICATE_DAYS, CertificateAuthority
from vaultdb.errors import BadRequest, ConfigInvalid, ExitCode, Unavailable
from vaultdb.health.evaluation import evaluate
from vaultdb.health.no_answer import NoAnswer
from vaultdb.health.observations import ClusterObservation
from vaultdb.health.status_client import StatusClient, get_once
from vaultdb.net.certificates import RELOAD_CHECK_INTERVAL_NS, ServerCertificates, first_expiry
from vaultdb.net.tls import Trust
from vaultdb.runtime.clock import monotonic_ns, wall_ms

pytestmark = pytest.mark.system


def test_every_frontend_of_http_answers(tls_server: ApiServer) -> None:
    """This covers each request path through the api, and a request that is rejected before its body is complete."""
    assert tls_server.request("PUT", "/key/a", body=b"x" * 100_000).status == 200
    assert tls_server.request("GET", "/key/a").body == b'{"a": "%s"}' % (b"x" * 100_000)
    assert tls_server.request("GET", "/key/a?consistency=stale").status == 200
    assert tls_server.request("GET", "/").status == 200
    assert tls_server.request("PUT", "/key/a", {"Content-Length": "99999999"}, b"x").status == 413


def test_clients_can_be_given_a_ca_bundle(tls_server: ApiServer, monkeypatch: pytest.MonkeyPatch) -> None:
    cacert, address = tls_server.node.config.security.ca_file, f"127.0.0.1:{tls_server.port}"
    with Client(address, cacert=cacert) as client:
        client.put("b", b"1")
        assert client.get("b") == b"1"

    async def ask() -> bytes | None:
        async with AsyncClient(address) as client:
            return await client.get("b")

    monkeypatch.setenv("VAULTDB_CACERT", cacert)
    assert asyncio.run(ask()) == b"1"
    with pytest.raises(BadRequest, match="requires TLS: use https://"), Client(f"http://{address}") as plain:
        plain.get("b")
    monkeypatch.delenv("VAULTDB_CACERT")
    with pytest.raises(Unavailable, match="is not accepted"), Client(f"https://{address}") as stranger:
        stranger.get("b")


def test_a_certificate_is_valid_only_for_its_hosts(tls_server: ApiServer) -> None:
    context = Trust(tls_server.node.config.security.ca_file).context()
    with (
        socket.create_connection(("127.0.0.1", tls_server.port), PATIENCE_S) as plain,
        pytest.raises(ssl.SSLCertVerificationError, match="Hostname mismatch"),
    ):
        context.wrap_socket(plain, server_hostname="elsewhere.example")


def test_a_plaintext_client_gets_an_immediate_error(tls_server: ApiServer) -> None:
    plain = http.client.HTTPConnection("127.0.0.1", tls_server.port, timeout=PATIENCE_S)
    plain.request("PUT", "/key/a", b"x" * 100_000)
    response = plain.getresponse()
    assert (response.status, response.getheader("Connection")) == (400, "close")
    assert b"use https://" in response.read()
    with socket.create_connection(("127.0.0.1", tls_server.native_port), PATIENCE_S) as connection:
        connection.sendall(b"PING\r\n")
        assert connection.recv(100) == b"-ERR this port requires TLS\r\n"


@pytest.mark.filterwarnings("ignore:.*TLSv1_1 is deprecated")
def test_versions_older_than_tls_1_2_are_refused(tls_server: ApiServer) -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.set_ciphers("ALL:@SECLEVEL=0")
    context.minimum_version = context.maximum_version = ssl.TLSVersion.TLSv1_1
    with socket.create_connection(("127.0.0.1", tls_server.port), PATIENCE_S) as plain, pytest.raises(ssl.SSLError):
        context.wrap_socket(plain)


def test_redis_clients_speak_tls(tls_server: ApiServer) -> None:
    ca_file = tls_server.node.config.security.ca_file
    with redis.Redis("127.0.0.1", tls_server.native_port, ssl=True, ssl_ca_certs=ca_file) as client:
        client.set("c", "1")
        assert client.get("c") == b"1"


@pytest.fixture
def keys(tmp_path: Path) -> Path:
    return tmp_path / "keys"


@pytest.fixture
def own(keys: Path) -> Iterator[ApiServer]:
    """A separate api process for the test, which requires client certificates."""
    server = ApiServer(security=made_certificates(keys) | {"client_certs": "required"})
    try:
        yield server.wait_until_up()
    finally:
        server.close()


@pytest.mark.long
def test_certificates_are_renewed_while_the_node_runs(own: ApiServer, keys: Path) -> None:
    """Open connections keep working, and an invalid file is ignored. Planted bug: the TLS context is created only
    once.
    """

    def served_certificate() -> int:
        """Return the serial number of the certificate that a new connection receives."""
        assert own.trust is not None
        with (
            socket.create_connection(("127.0.0.1", own.port), PATIENCE_S) as plain,
            own.trust.context().wrap_socket(plain, server_hostname="127.0.0.1") as connection,
        ):
            return int(str((connection.getpeercert() or {})["serialNumber"]), 16)

    before = served_certificate()
    mine = (f"{keys}/client.crt", f"{keys}/client.key")
    with Client(f"127.0.0.1:{own.port}", cacert=f"{keys}/ca.crt", cert=mine) as client:
        client.put("a", b"1")
        (keys / "node0.key").write_text("no key")
        wait_until(lambda: "keeping the old ones" in own.log(), "a warning")
        assert served_certificate() == before
        renew(keys, "node0")
        wait_until(lambda: served_certificate() != before, "the new certificate")
        assert client.get("a") == b"1"


def test_a_client_without_a_required_certificate_is_rejected(own: ApiServer, keys: Path) -> None:
    with pytest.raises(Unavailable), Client(f"127.0.0.1:{own.port}", cacert=f"{keys}/ca.crt", timeout_s=0.5) as client:
        client.get("a")


def test_a_mismatched_key_is_reported_at_startup(keys: Path) -> None:
    files = made_certificates(keys)
    os.replace(keys / "client.key", keys / "node0.key")
    server = ApiServer(security=files)
    try:
        assert server.child.wait(PATIENCE_S) == ExitCode.CONFIG
        assert "the private key does not match the certificate" in server.log()
    finally:
        server.close()


def test_errors_name_the_faulty_file(tmp_path: Path) -> None:
    (tmp_path / "empty").touch()
    with pytest.raises(ConfigInvalid, match=r"empty.*expected certificates in PEM"):
        Trust(str(tmp_path / "empty"))
    with pytest.raises(ConfigInvalid, match=r"missing.*cannot be read: No such file"):
        Trust(str(tmp_path / "missing"))


def test_the_expiry_of_a_certificate_is_known(tmp_path: Path) -> None:
    """The node uses this to warn about a certificate that is about to expire or was signed by another CA."""
    made_certificates(tmp_path)
    files = security_in(tmp_path)
    certificates = ServerCertificates(files, "node0")
    left_ms = first_expiry(certificates.context, files.ca_file).ends_ms - wall_ms()
    assert CERTIFICATE_DAYS - 1 < left_ms / 86_400_000 < CERTIFICATE_DAYS
    made_certificates(tmp_path / "other")
    with pytest.raises(ssl.SSLCertVerificationError):
        first_expiry(certificates.context, f"{tmp_path}/other/ca.crt")


@pytest.mark.parametrize("client_certs", ["none", "optional", "required"])
def test_a_valid_certificate_has_no_fault(client_certs: Any, tmp_path: Path) -> None:
    made_certificates(tmp_path)
    certificates = ServerCertificates(replace(security_in(tmp_path), client_certs=client_certs), "node0")
    certificates.sweep(monotonic_ns() + RELOAD_CHECK_INTERVAL_NS)
    assert certificates.fault is None


@pytest.mark.parametrize("days", [5, -0.01])
def test_the_expiry_of_the_authority_counts(days: float, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(authority, "_AUTHORITY_DAYS", days)
    made_certificates(tmp_path)
    expiry, fault = ServerCertificates(security_in(tmp_path), "node0").validity()
    assert expiry is not None
    assert (expiry.authority, fault, round((expiry.ends_ms - wall_ms()) / 86_400_000)) == (
        "VaultDB tests", None, round(days),
    )  # fmt: skip


@pytest.mark.long
def test_an_expired_client_certificate_is_named(own: ApiServer, keys: Path) -> None:
    """Planted bug: the node counts as down, and the advice is to restart it."""
    files = keys / "old.crt", keys / "old.key"
    CertificateAuthority.read(keys / "ca.crt").issue(*files, "client", [], days=-0.01)
    trust, address, timeout_ms = Trust(str(keys / "ca.crt"), *map(str, files)), own.node.me, int(PATIENCE_S * 1000)
    with pytest.raises(NoAnswer) as refused:
        get_once(address, "/status", timeout_ms, trust, "")
    for node in (refused.value.observation(address), asyncio.run(StatusClient(address, timeout_ms, trust).observe())):
        findings = evaluate(ClusterObservation((node,), wall_ms()))
        assert [(one.why, one.remedy.command) for one in findings if one.code == "certificate"] == [
            (f"the client certificate {files[0]} has expired", "vaultdb config keys client")
        ]
        assert not [one for one in findings if "start" in one.remedy.command]
