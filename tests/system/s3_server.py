"""Runs SeaweedFS as an S3 server on loopback."""

from __future__ import annotations

import contextlib
import http.client
import json
import secrets
import shutil
import subprocess
import sys
from pathlib import Path

from bench.harness.cluster import wait_until
from bench.harness.ports import free_ports
from vaultdb.maintenance.archive.store import open_store

_PORTS = [f"-{server}.port{kind}" for server in ("s3", "filer", "master", "volume") for kind in ("", ".grpc")]
_KEY, _SECRET = "test-key", "test-secret"


def find_weed() -> str | None:
    return shutil.which("weed") or shutil.which("weed", path=Path(sys.prefix) / "seaweedfs" / "bin")


class S3Server:
    """A server with the bucket `backups`. Put `environment` into os.environ before you start it."""

    def __init__(self, program: str, directory: Path) -> None:
        self._directory = directory
        self._port = free_ports(len(_PORTS))
        self.environment = {
            "AWS_ACCESS_KEY_ID": _KEY,
            "AWS_SECRET_ACCESS_KEY": _SECRET,
            "AWS_REGION": "us-east-1",
            "AWS_ENDPOINT_URL": f"http://127.0.0.1:{self._port}",
            "AWS_ENDPOINT_URL_S3": f"http://127.0.0.1:{self._port}",
        }
        user = {"name": "test", "credentials": [{"accessKey": _KEY, "secretKey": _SECRET}], "actions": ["Admin"]}
        (directory / "s3.json").write_text(json.dumps({"identities": [user]}))
        self._command = [
            *(program, "server", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-dir=.", "-master.telemetry=false"),
            *("-s3", "-s3.config=s3.json", "-s3.ip.bind=127.0.0.1", "-s3.port.iceberg=0"),
            *("-s3.localSocket=s3.sock", "-filer.localSocket=filer.sock"),
            *("-master.volumeSizeLimitMB=64", "-volume.max=32", "-volume.minFreeSpace=0"),
            *(f"{option}={self._port + at}" for at, option in enumerate(_PORTS)),
        ]
        self._process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        with (self._directory / "log").open("ab") as log:
            self._process = subprocess.Popen(self._command, cwd=self._directory, stdout=log, stderr=log)
        wait_until(self._stores_objects, "the S3 server stores objects", 300_000, poll_ms=200)

    def kill(self) -> None:
        if self._process is not None:
            self._process.kill()
            self._process.wait()

    def _stores_objects(self) -> bool:
        assert self._process is not None
        assert self._process.poll() is None, (self._directory / "log").read_text()[-2_000:]
        try:
            with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self._port + 2, timeout=10)) as filer:
                filer.request("POST", "/buckets/backups/")
                filer.getresponse().read()
        except (OSError, http.client.HTTPException):
            return False
        return open_store("s3://backups/probe", patience_ms=0).create(
            f"{self._process.pid}/{secrets.token_hex(4)}", bytes(10_000)
        )
