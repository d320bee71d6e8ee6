"""The init container that holds a node back during a restore, and restores its volume for the Job in restore.py.

It answers these requests on the node's HTTP port. Their paths begin with /restore/ID/NODE/ATTEMPT, and in a secure
cluster they need the root token.

    POST begin       discards earlier attempts, and describes the node's present data
    POST backup      makes a backup of that data, and lists its files
    POST make_room   discards that backup, and fails unless the volume has enough space for the restore
    GET, PUT files/  reads or writes a file of the backup
    POST restore     creates the node's new data from the backup, next to the present data

The present data is moved aside only once the Job has recorded that all volumes have the new data. If the restore is
cancelled instead, check-volume.py deletes the copies.
"""

from __future__ import annotations

import dataclasses
import hmac
import importlib
import json
import os
import re
import shutil
import signal
import socket
import socketserver
import ssl
import sys
import threading
import time
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from typing import Any

from vaultdb import config
from vaultdb.errors import CorruptData, Unavailable, VaultError
from vaultdb.maintenance import backup, restore, verify
from vaultdb.maintenance.stopped_node import read_log_end
from vaultdb.net.tokens import digest_of
from vaultdb.runtime.checkpoint import sync_directory

CONFIG = "/etc/vaultdb/production.toml"
DATA = Path("/var/lib/vaultdb")
KEYS = Path("/etc/vaultdb/keys")
RECORDS = Path("/etc/vaultdb/restores")
CHUNK_BYTES = 1 << 20
CHART_TOKENS = ("helm-node", "helm-monitor", "helm-archiver", "helm-prometheus")
"""The hooks create these tokens again, so the operator need not."""

check_volume = importlib.import_module("check-volume")


class Volume:
    """The volume of the node `name`. Attempts are numbered, so that a Job that was replaced cannot interfere."""

    def __init__(self, name: str, restore_id: str) -> None:
        self.name, self.restore_id = name, restore_id
        self.lock = threading.Lock()
        self.marker = DATA / f"restored-{restore_id}"
        """This file lets the node start even if someone has deleted the record of the restore."""
        self._attempts = DATA / "restore" / restore_id

    def backup_dir(self, attempt: int) -> Path:
        return self._attempts / str(attempt) / "backup"

    def check_current(self, attempt: int) -> None:
        if self.marker.exists() or any(int(path.name) > attempt for path in self._attempts.glob("*")):
            raise Unavailable("another Job has taken over this restore")

    def begin(self, attempt: int) -> dict[str, Any]:
        check_volume.put_in_place(
            self.name, check_volume.last_restore()
        )  # An earlier restore may have been interrupted.
        shutil.rmtree(self._attempts.parent, ignore_errors=True)
        self.backup_dir(attempt).mkdir(parents=True)
        try:
            end = read_log_end(DATA / self.name)
        except Unavailable:  # The log is missing or empty.
            return {}
        except VaultError as error:
            return {"fault": str(error)}
        return {
            "end": dataclasses.asdict(end) | {"voters": sorted(end.voters)},
            "is_replaced": check_volume.is_replaced(end.cluster_id, check_volume.last_restore()),
        }

    def backup(self, attempt: int) -> list[str]:
        backup.copy(DATA / self.name, self.backup_dir(attempt), config.load(CONFIG).storage)
        return os.listdir(self.backup_dir(attempt))

    def make_room(self, attempt: int, backup_bytes: int) -> None:
        for path in self.backup_dir(attempt).iterdir():
            path.unlink()
        restore.check_free_space([DATA], 2 * backup_bytes + config.load(CONFIG).disk.reserve_bytes)

    def restore(self, attempt: int, bump: int, keep_tokens: bool) -> dict[str, Any]:
        """Return the fields of `Restored` in restore.py."""
        source = self.backup_dir(attempt)
        cluster = dataclasses.replace(config.load(CONFIG), data_dir=str(source.with_name("data")))
        manifest, warning = verify.load(source), ""
        found = verify.read_all(source, manifest)
        try:
            verify.check_history("the backup", found)
        except CorruptData as error:
            warning = str(error)
        only = [cluster.node(int(self.name.removeprefix("node")))]
        made = restore.restore(cluster, source, manifest, bump, lambda _: None, only=only, keep_tokens=keep_tokens)
        shutil.rmtree(source)
        for directory in source.parents[:4]:
            sync_directory(directory)
        notice = made.notice(() if keep_tokens else CHART_TOKENS)
        return {"cluster_id": made.cluster_id, "keys": found.keys, "notice": notice, "warning": warning}

    def commit(self) -> None:
        check_volume.put_in_place(self.name, check_volume.last_restore())
        self.marker.touch()
        sync_directory(DATA)


class Server(socketserver.ThreadingTCPServer):
    allow_reuse_address = daemon_threads = True

    def __init__(self, address: tuple[str, int], volume: Volume, root_sha256: str) -> None:
        self.address_family = socket.AF_INET6 if ":" in address[0] else socket.AF_INET
        super().__init__(address, Handler)
        self.volume, self.root_sha256 = volume, root_sha256
        if KEYS.exists():
            context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
            context.load_cert_chain(KEYS / f"{volume.name}.crt", KEYS / f"{volume.name}.key")
            self.socket = context.wrap_socket(self.socket, server_side=True, do_handshake_on_connect=False)

    def handle_error(self, request: Any, client_address: Any) -> None:
        if not isinstance(sys.exception(), OSError):  # Clients and the monitor keep connecting and giving up.
            super().handle_error(request, client_address)


class Handler(BaseHTTPRequestHandler):
    server: Server
    timeout = 120

    def do_GET(self) -> None:
        volume, root_sha256 = self.server.volume, self.server.root_sha256
        steps = r"(\d{1,9})/(begin|backup|make_room|restore|files/\w[\w.-]*)"
        match = re.fullmatch(f"/restore/{volume.restore_id}/{volume.name}/{steps}", self.path)
        token = self.headers.get("Authorization", "").removeprefix("Bearer ")
        if match is None:
            detail = f"{volume.name} is waiting for the restore {volume.restore_id}"
            self._reply(503, {"code": "unavailable", "outcome": "rejected", "detail": detail})
        elif root_sha256 and not hmac.compare_digest(digest_of(token), root_sha256):
            self._reply(401, {"detail": "a restore requires the root token"})
        else:
            body = self._body()
            try:
                with volume.lock:
                    self._execute(volume, int(match[1]), match[2], body)
            except (VaultError, OSError) as error:
                print(f"Error: {error}")
                for _ in body:  # The Job reads the reply only after it has sent the whole request.
                    pass
                self._reply(409, {"detail": str(error)})

    do_POST = do_PUT = do_GET

    def _body(self) -> Iterator[bytes]:
        left = int(self.headers.get("Content-Length", 0))
        while chunk := self.rfile.read(min(left, CHUNK_BYTES)):
            left -= len(chunk)
            yield chunk

    def _execute(self, volume: Volume, attempt: int, step: str, body: Iterator[bytes]) -> None:
        volume.check_current(attempt)
        path = volume.backup_dir(attempt) / step.removeprefix("files/")
        if not step.startswith("files/"):
            self._reply(200, getattr(volume, step)(attempt, **json.loads(b"".join(body))))
        elif self.command == "PUT":
            with path.open("wb") as target:
                target.writelines(body)
            self._reply(200, {})
        else:
            with path.open("rb") as source:
                self._send_head(200, path.stat().st_size)
                shutil.copyfileobj(source, self.wfile)

    def _reply(self, status: int, document: object) -> None:
        body = json.dumps(document).encode()
        self._send_head(status, len(body))
        self.wfile.write(body)

    def _send_head(self, status: int, size_bytes: int) -> None:
        self.send_response_only(status)
        self.send_header("Content-Length", str(size_bytes))
        self.end_headers()


def is_committed(restore_id: str) -> bool:
    try:
        return bool(json.loads((RECORDS / restore_id).read_text())["state"] != "copying")
    except FileNotFoundError:
        return False


def main(restore_id: str, listen: str) -> None:
    os.umask(0o077)
    signal.signal(signal.SIGTERM, lambda *_: os._exit(1))  # The first process of a container has no default handler.
    volume = Volume(f"node{os.environ['HOSTNAME'].rpartition('-')[2]}", restore_id)
    if volume.marker.exists():
        return
    if not is_committed(restore_id):
        print(f"Waiting until the restore {restore_id} has reached all volumes. The log of its Job shows the progress.")
        server = Server((listen, 11000), volume, os.environ.get("VAULTDB_SECURITY__ROOT_TOKEN_SHA256", ""))
        threading.Thread(target=server.serve_forever, daemon=True).start()
    while not is_committed(restore_id):
        time.sleep(1)
    with volume.lock:
        volume.commit()


if __name__ == "__main__":
    main(*sys.argv[1:])
