"""Keeps an exact copy of a range of text values, using only HTTP and the standard library.

python -m examples.snapshot_and_tail      # prints the keys under prices/, and then every change

See docs/developing/watch.md.
"""

from __future__ import annotations

import http.client
import json
import time
import urllib.parse
from collections.abc import Generator, Iterator
from typing import Any


class Mirror:
    """`values` is the state of the range at `revision`, and `follow` keeps both up to date."""

    def __init__(self, host: str, port: int, prefix: str) -> None:
        self.host, self.port, self.prefix = host, port, urllib.parse.quote(prefix, safe="")
        self.load()

    def load(self) -> None:
        """Scan the whole range at one revision."""
        response = self._get(f"/keys?prefix={self.prefix}", Accept="application/x-ndjson")
        first, *rows, last = [json.loads(line) for line in response]
        if "count" not in last:
            raise OSError(f"the scan is incomplete: {last}")
        self.revision = first["revision"]
        self.values = {row["key"]: row["value"] for row in rows}

    def follow(self) -> Generator[dict[str, Any] | None, None, None]:
        """Apply and yield each change, or yield None after a reload. Reconnects indefinitely."""
        while True:
            try:
                yield from self._tail()
            except (OSError, http.client.HTTPException, ValueError):
                time.sleep(0.2)  # any other node would work too, because revisions are the same on all nodes

    def _tail(self) -> Iterator[dict[str, Any] | None]:
        target = f"/watch?prefix={self.prefix}&from_revision={self.revision + 1}"
        kind = None
        for line in self._get(target):
            name, _, content = line.decode().rstrip("\n").partition(": ")
            if name == "event":
                kind = content
            elif name == "data":
                data = json.loads(content)
                if kind == "compacted":
                    self.load()
                    yield None
                    return
                if kind == "change":
                    for change in data["changes"]:
                        if change.get("deleted"):
                            self.values.pop(change["key"], None)
                        else:
                            self.values[change["key"]] = change["value"]
                    self.revision = data["revision"]
                    yield data
                elif kind == "progress":
                    self.revision = data["revision"]

    def _get(self, target: str, **headers: str) -> Iterator[bytes]:
        connection = http.client.HTTPConnection(self.host, self.port, timeout=15)
        try:
            connection.request("GET", target, headers=headers)
            response = connection.getresponse()
            if response.status != 200:
                raise OSError(f"{response.status}: {response.read().decode()}")
            yield from response
        finally:
            connection.close()


if __name__ == "__main__":
    mirror = Mirror("127.0.0.1", 11000, "prices/")
    print(mirror.revision, mirror.values)
    for change in mirror.follow():
        print(mirror.revision, change["changes"] if change else mirror.values)
