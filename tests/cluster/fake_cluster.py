"""A fake cluster that consists only of its member list, available in memory and over HTTP."""

from __future__ import annotations

import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from vaultdb.errors import ChangeRefused, Unknown, VaultError

Document = dict[str, Any]


def row(member_id: int, name: str, port: int, *, role: str = "voter", incarnation: str = "00ff") -> Document:
    """Return the record of one member. Its peer and native ports are the two ports after `port`."""
    ports = {"http_port": port, "peer_port": port + 1, "native_port": port + 2}
    peer_status = {"connected": True, "match_index": 7, "state": "replicate", "caught_up": True}
    return {
        "id": member_id,
        "name": name,
        "host": "127.0.0.1",
        **ports,
        "role": role,
        "incarnation": incarnation,
        **peer_status,
    }


class FakeMembers:
    """A fake `joining.Cluster`.

    The next request raises `failure`, if it is set. The next change is applied and then raises `failure_after`, if it
    is set.
    """

    def __init__(self, *rows: Document) -> None:
        self.rows = list(rows)
        self.leader = 0
        self.cluster_id = "ab" * 16
        self.next_id = 5
        self.additions: Document = {}
        """Further fields of the member list."""
        self.admin_requests: list[Any] = []
        self.failure: VaultError | None = None
        self.failure_after: VaultError | None = None
        self.versions: Document = {"in_use": {"peers": 3, "commands": 2}, "newest": {"peers": 3, "commands": 3}}
        self.versions |= {"obstacles": [], "members": []}

    def members(self) -> Document:
        self._fail()
        return {
            "cluster_id": self.cluster_id, "leader": self.leader, "term": 4, "index": 9, "committed": True,
            "joint": False, "members": self.rows, **self.additions,
        }  # fmt: skip

    def change(self, *changes: Document) -> Document:
        self._fail()
        self.admin_requests += changes
        for change in changes:
            self._apply(dict(change))
        if {"change": "demote", "id": self.leader} in changes:
            self.leader = next(one["id"] for one in self.rows if one["role"] == "voter")
        failure, self.failure_after = self.failure_after, None
        if failure is not None:
            raise failure
        return self.members()

    def transfer(self, member: int | None) -> Document:
        self._fail()
        self.admin_requests.append(member)
        self.leader = member if member is not None and member >= 0 else self.rows[-1]["id"]
        return {"leader": self.leader, "term": 5}

    def version(self) -> Document:
        self._fail()
        return self.versions

    def upgrade(self) -> Document:
        self._fail()
        self.versions["in_use"] = self.versions["newest"]
        return self.versions

    def _apply(self, change: Document) -> None:
        kind = change.pop("change")
        if kind == "add":
            if "id" not in change:
                change["id"], self.next_id = self.next_id, self.next_id + 1
            self.rows.append(row(0, "", 0, role="learner", incarnation="") | change)
        elif kind in ("demote", "spare"):
            next(one for one in self.rows if one["id"] == change["id"]).update(change, role="learner")
        elif kind == "remove":
            self.rows = [one for one in self.rows if one["id"] != change["id"]]
        else:
            one = next(one for one in self.rows if one["id"] == change["id"])
            if one["incarnation"] == "":
                raise ChangeRefused(f"{one['name']} lacks 900 entries")
            one["role"] = "voter"
            one.pop("spare", None)

    def _fail(self) -> None:
        failure, self.failure = self.failure, None
        if failure is not None:
            raise failure


class FakeApi:
    """Serves a FakeMembers over HTTP, with the same responses as a real node."""

    def __init__(self, members: FakeMembers, port: int = 0) -> None:
        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                self._answer(members.version if self.path == "/cluster/version" else members.members)

            def do_POST(self) -> None:
                body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
                if self.path == "/cluster/leader":
                    self._answer(lambda: members.transfer(body.get("id", -1)))
                elif self.path == "/cluster/version":
                    self._answer(members.upgrade)
                else:
                    self._answer(lambda: members.change(*body["changes"]))

            def do_PUT(self) -> None:
                assert self.path == "/log-level"
                level = json.loads(self.rfile.read(int(self.headers["Content-Length"])))["level"]
                self._answer(lambda: {"level": level, "configured": "info"})

            def _answer(self, execute: Any) -> None:
                try:
                    status, document = 200, execute()
                except VaultError as error:
                    outcome = "unknown" if isinstance(error, Unknown) else "rejected"
                    status, document = error.http_status, {"detail": str(error), "code": error.code, "outcome": outcome}
                body = json.dumps(document).encode()
                self.send_response(status)
                self.send_header("Content-Length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)

            def log_message(self, *_: object) -> None:
                """Suppress the request log."""

        self._server = ThreadingHTTPServer(("127.0.0.1", port), Handler)
        self.port = self._server.server_address[1]
        self.url = f"http://127.0.0.1:{self.port}"
        threading.Thread(target=self._server.serve_forever, kwargs={"poll_interval": 0.02}, daemon=True).start()

    def close(self) -> None:
        self._server.shutdown()
        self._server.server_close()
