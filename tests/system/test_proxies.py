"""A cluster behind each of the proxy configurations in the manual."""

from __future__ import annotations

import http.client
import json
import os
import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from bench.harness.cluster import LocalCluster
from bench.harness.ports import free_ports
from tests.certificates import made_certificates
from tests.patient import PatientCluster
from tests.processes import PATIENCE_S, wait_until
from vaultdb.net.tls import Trust

pytestmark = [pytest.mark.system, pytest.mark.long]

PAGE = Path(__file__).parents[2] / "docs/operating/proxies.md"
NGINX = """
daemon off; master_process off; pid pid; error_log stderr;
events {{}}
http {{
    access_log off;
    client_body_temp_path body; proxy_temp_path proxy;
    fastcgi_temp_path fcgi; uwsgi_temp_path uwsgi; scgi_temp_path scgi;
    {site}
}}
"""
APACHE = """
ServerRoot "{directory}"
ServerName localhost
DefaultRuntimeDir "{directory}"
PidFile pid
ErrorLog /dev/stderr
User www-data
Group www-data
Listen 127.0.0.1:{port}
{modules}
{site}
"""
APACHE_MODULES = (
    *("mpm_event", "authz_core", "slotmem_shm", "ssl"),
    *("proxy", "proxy_http", "proxy_balancer", "lbmethod_byrequests"),
)
KEYS = {"h//a": "h//a", "/config/a": "%2Fconfig/a", "a/../b": "a/../b", "a b+c%": "a%20b+c%25"}
"""Maps each key to a form in which a client may send it in a URL path."""


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    with PatientCluster(3) as cluster:
        yield cluster


def example(language: str, cluster: LocalCluster, directory: Path, port: int) -> str:
    """Return the manual's example configuration, adapted to this cluster, port and directory."""
    found = re.search(rf"```{language}\n(.*?)```", PAGE.read_text(encoding="utf-8"), re.DOTALL)
    assert found is not None
    text = found[1].replace("/etc/ssl/", f"{directory}/")
    text = re.sub(r"10\.0\.0\.([123]):11000", lambda place: f"127.0.0.1:{cluster.base_port + int(place[1]) - 1}", text)
    own = f"127.0.0.1:{port}"
    return text.replace("listen 443", f"listen {own}").replace("bind :443", f"bind {own}").replace("*:443", own)


def started(name: str, cluster: LocalCluster, directory: Path, port: int) -> subprocess.Popen[bytes]:
    binary = shutil.which(name, path=f"{os.environ['PATH']}:/usr/sbin")
    if binary is None:
        pytest.skip(f"{name} is not installed")
    keys = directory / "keys"
    made_certificates(keys)
    shutil.copy(keys / "node0.crt", directory / "vaultdb.crt")
    shutil.copy(keys / "node0.key", directory / "vaultdb.key")
    (directory / "vaultdb.pem").write_bytes((keys / "node0.crt").read_bytes() + (keys / "node0.key").read_bytes())
    file = directory / "proxy.conf"
    if name == "nginx":
        file.write_text(NGINX.format(site=example("nginx", cluster, directory, port)))
        command = [binary, "-p", str(directory), "-c", str(file), "-e", "stderr"]
    elif name == "haproxy":
        file.write_text(example("haproxy", cluster, directory, port))
        command = [binary, "-db", "-f", str(file)]
    else:
        modules = Path(binary).parents[1] / "lib" / "apache2" / "modules"
        loaded = "\n".join(f"LoadModule {module}_module {modules}/mod_{module}.so" for module in APACHE_MODULES)
        site = example("apache", cluster, directory, port)
        file.write_text(APACHE.format(directory=directory, port=port, modules=loaded, site=site))
        command = [binary, "-DFOREGROUND", "-f", str(file)]
    return subprocess.Popen(command, cwd=directory)


@pytest.mark.parametrize("name", ["nginx", "haproxy", "apache2"])
def test_requests_pass_the_proxy_unchanged(cluster: LocalCluster, tmp_path: Path, name: str) -> None:
    """Keys arrive unchanged, watch events are delivered without buffering, and connections to the nodes are reused."""
    port = free_ports(1)
    proxy = started(name, cluster, tmp_path, port)
    context = Trust(str(tmp_path / "keys" / "ca.crt")).context()

    def connected() -> http.client.HTTPSConnection:
        return http.client.HTTPSConnection("127.0.0.1", port, timeout=PATIENCE_S, context=context)

    def is_ready() -> bool:
        assert proxy.poll() is None, "the proxy has ended"
        client = connected()
        try:
            client.request("GET", "/health/ready")
            return client.getresponse().status == 200
        except OSError:
            return False
        finally:
            client.close()

    try:
        wait_until(is_ready, "the proxy")
        client, watcher = connected(), connected()
        watcher.request("GET", "/watch?prefix=")
        changes = watcher.getresponse()
        assert changes.readline().startswith(b"id: ")
        for key, path in KEYS.items():
            client.request("PUT", f"/key/{path}", name)
            written = client.getresponse()
            assert (written.status, "revision" in json.loads(written.read())) == (200, True)
            client.request("GET", f"/key/{path}")
            assert json.loads(client.getresponse().read()) == {key: name}
            while not (line := changes.readline()).startswith(b'data: {"revision"') or b'"changes"' not in line:
                assert line, "the watch has ended"
            assert json.loads(line[6:])["changes"] == [{"key": key, "value": name}]
        for _ in range(60):
            client.request("GET", "/health/live")
            assert client.getresponse().read() == b'{"live": true}'
        kept = [cluster.request(node, "GET", "/status").json["api"]["connections"] for node in range(3)]
        assert sum(kept) < 40, "a connection for each request"
        client.close()
        watcher.close()
    finally:
        proxy.terminate()
        proxy.wait(PATIENCE_S)
