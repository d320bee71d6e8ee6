"""The arrangement for applications that know one address and never retry: they use a learner on their own host, which
holds their requests while the cluster has no leader.
"""

from __future__ import annotations

import contextlib
import json
import socket
import subprocess
from collections.abc import Iterator, Sequence

from bench.harness.nodes import StandaloneCluster

VOTERS = (0, 1, 2)
LEARNER = 3
_HAPROXY = """\
listen vaultdb
    bind fd@{listener}
    timeout connect 40s
    timeout client 24d
    timeout server 24d
    server learner 127.0.0.1:{port} ssl verify required ca-file {cacert}
"""


class LearnerCluster(StandaloneCluster):
    """Three voters and a learner. Only the learner's timeouts are raised."""

    timeout_ms = 30_000
    """How long the learner holds a request, from its next start on."""

    def __init__(
        self, *, is_relayed: bool = True, is_secure: bool = True, settings: dict[str, str] | None = None
    ) -> None:
        super().__init__(len(VOTERS) + 1, is_relayed=is_relayed, is_secure=is_secure, settings=settings)
        self.redis_port = self.ports(LEARNER)["native"]

    def placement_of(self, node: int) -> list[str]:
        return ["learner = true"] if node == LEARNER else []

    def run(self, node: int, *options: str) -> None:
        if node == LEARNER:
            api = f"[api]\nrequest_timeout_ms = {self.timeout_ms}\nleader_wait_ms = {self.timeout_ms - 1_000}\n"
            self.config_of(node).write_text(self.config_text(self.founders) + api, encoding="utf-8")
        super().run(node, *options)

    def create_token(self, name: str, prefixes: Sequence[str]) -> str:
        """Return a new token that can read and write only these prefixes."""
        rights = json.dumps({"name": name, "read": prefixes, "write": prefixes}).encode()
        return str(self.request(LEARNER, "POST", "/auth/tokens", rights, timeout_s=120).json["token"])

    def url(self, token: str, database: int = 0) -> str:
        """Return the URL of the learner in a secure cluster."""
        query = f"ssl_cert_reqs=required&ssl_ca_certs={self.cacert}"
        return f"rediss://:{token}@127.0.0.1:{self.redis_port}/{database}?{query}"

    @contextlib.contextmanager
    def tls_proxy(self) -> Iterator[int]:
        """Run HAProxy, and yield a loopback port from which it forwards plain connections to the learner over TLS."""
        path = self.directory / "haproxy.cfg"
        with socket.create_server(("127.0.0.1", 0)) as listener:
            text = _HAPROXY.format(listener=listener.fileno(), port=self.redis_port, cacert=self.cacert)
            path.write_text(text, encoding="utf-8")
            command = ["setpriv", "--pdeathsig", "KILL", "haproxy", "-n", "100", "-f", str(path)]
            with subprocess.Popen(command, pass_fds=[listener.fileno()]) as proxy:
                try:
                    yield listener.getsockname()[1]
                finally:
                    proxy.kill()

    @contextlib.contextmanager
    def killed(self, *nodes: int) -> Iterator[None]:
        """Kill these nodes, and start them again if the block succeeds."""
        for node in nodes:
            self.kill(node)
        yield
        for node in nodes:
            self.run(node)

    @contextlib.contextmanager
    def cut_off(self, *nodes: int) -> Iterator[None]:
        """Cut all links of these nodes during the block."""
        self.partitions.cut(*(link for node in nodes for link in self.partitions.around(node)))
        try:
            yield
        finally:
            self.partitions.heal()
