"""Fake nodes that serve only /status and /health/ready, over HTTP from the test process."""

from __future__ import annotations

import json
import os
import threading
from collections.abc import Sequence
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from vaultdb.config import Config, NodeAddress
from vaultdb.supervisor import status
from vaultdb.supervisor.identity import ProcessIdentity

Document = dict[str, Any]


def membership(members: Sequence[NodeAddress], *, index: int = 9, cluster_id: str = "ab" * 16) -> Document:
    """Return the membership section of /status for a node that knows `members`."""
    rows = [
        {
            "id": one.id, "name": one.name, "host": one.host, "http_port": one.http_port, "peer_port": one.peer_port,
            "native_port": one.native_port, "role": "voter", "connected": True,
        }
        for one in members
    ]  # fmt: skip
    return {"cluster_id": cluster_id, "index": index, "members": rows}


class FakeNode:
    """A fake node. Node 0 is the leader, and the others follow it.

    Tests may modify `status`. If `refusal` is set, /health/ready fails with that reason. If `problem` is set,
    all requests fail with that status and body.
    """

    def __init__(self, me: NodeAddress, known: Document) -> None:
        role = "leader" if me.id == 0 else "follower"
        self.status: Document = {
            "node": me.name, "id": me.id, "role": role, "term": 3, "commit_index": 17, "applied_index": 17,
            "leader_id": 0, "leader": {"id": "node0"}, "degraded": [],
            "consensus": {
                "admitted": True,
                "notice": None,
                "peers": [{"id": row["id"], "connected": True} for row in known["members"] if row["id"] != me.id],
                "membership": known,
            },
        }  # fmt: skip
        self.refusal: str | None = None
        self.problem: tuple[int, Document] | None = None
        node = self

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                is_refused = self.path == "/health/ready" and node.refusal is not None
                code, document = node.problem or ((503, {"detail": node.refusal}) if is_refused else (200, node.status))
                body = json.dumps(document).encode()
                self.send_response(code)
                self.send_header("Content-Length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)

            def log_message(self, *_: object) -> None:
                """Suppress the request log."""

        self._server = ThreadingHTTPServer((me.host, me.http_port), Handler)
        threading.Thread(target=self._server.serve_forever, kwargs={"poll_interval": 0.02}, daemon=True).start()

    def close(self) -> None:
        self._server.shutdown()
        self._server.server_close()


def run_here(config: Config, node_id: int) -> None:
    """Register the test process as the node's supervisor, so that the node appears to run on this machine."""
    node = config.node(node_id)
    node.runtime_dir.mkdir(mode=0o700, parents=True)
    node.data_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
    me = ProcessIdentity.of(os.getpid()).record()
    own = {"name": "supervisor", "state": "running", **me}
    status.write(node.supervisor_status_path, {**me, "state": "running", "processes": [own]})
