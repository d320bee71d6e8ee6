"""A minimal client for the Kubernetes API."""

from __future__ import annotations

import contextlib
import http.client
import json
import ssl
import threading
import time
from pathlib import Path
from typing import Any

HOST, PORT = "10.244.0.1", 6443

Object = dict[str, Any]


class Api:
    def __init__(self, ca_file: Path, token: str) -> None:
        self._context = ssl.create_default_context(cafile=ca_file)
        self._token = token

    def request(self, method: str, path: str, body: Object | None = None) -> Object | None:
        """Return the answer, or None if the object is gone, has been replaced, or exists already. Retries other errors
        for five minutes, which covers the start of the server.
        """
        for _ in range(300):
            try:
                with self._send(method, path, body) as response:
                    answer = response.read()
                if response.status < 300:
                    return {} if answer == b"ok" else json.loads(answer)
                if response.status in (404, 409) or b"metadata.uid" in answer:
                    return None
            except (OSError, http.client.HTTPException) as error:
                answer = repr(error).encode()
            print(method, path, answer[-300:])
            time.sleep(1)
        raise TimeoutError(f"{method} {path}: {answer!r}")

    def watch(self, path: str) -> dict[tuple[str, str], Object]:
        """Return the objects at `path` by namespace and name, in a dict that a thread keeps up to date."""
        objects: dict[tuple[str, str], Object] = {}

        def follow() -> None:
            version = "0"
            while True:
                query = f"?watch=1&timeoutSeconds=86400&resourceVersion={version}"
                with (
                    contextlib.suppress(OSError, http.client.HTTPException),
                    self._send("GET", path + query, None) as response,
                ):
                    for event in map(json.loads, response):
                        assert event["type"] != "ERROR", event
                        metadata = event["object"]["metadata"]
                        version = metadata["resourceVersion"]
                        if event["type"] == "DELETED":
                            del objects[metadata["namespace"], metadata["name"]]
                        else:
                            objects[metadata["namespace"], metadata["name"]] = event["object"]
                time.sleep(1)

        threading.Thread(target=follow, daemon=True).start()
        return objects

    def _send(self, method: str, path: str, body: Object | None) -> http.client.HTTPResponse:
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self._token}", "Content-Type": kind, "Connection": "close"}
        connection = http.client.HTTPSConnection(HOST, PORT, context=self._context)
        connection.request(method, path, None if body is None else json.dumps(body), headers)
        return connection.getresponse()
