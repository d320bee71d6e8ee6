"""Exercises a node with httpx, and prints each response. The arguments are the node's URL and a key."""

from __future__ import annotations

import sys
from urllib.parse import quote

import httpx


def main(node: str, key: str) -> None:
    url = f"{node}/key/{quote(key)}"
    with httpx.Client() as client:
        put = client.put(url, content="100.50 €")
        print(put.text)
        print(client.get(url).text)
        print(client.put(url, content="0", headers={"If-None-Match": "*"}).text)
        chunks = iter([b"10", b"1"])
        print(client.put(url, content=chunks, headers={"If-Match": put.headers["ETag"]}).text)
        accept = {"Accept": "application/x-ndjson"}
        with client.stream("GET", f"{node}/keys", params={"prefix": key}, headers=accept) as scan:
            for line in scan.iter_lines():
                print(line)
        print(client.delete(url).text)
        parameters = {"prefix": key, "from_revision": put.json()["revision"]}
        with client.stream("GET", f"{node}/watch", params=parameters) as watch:
            for line in watch.iter_lines():
                if line.startswith("id"):
                    print(line)
                if '"deleted":true' in line:
                    break


main(*sys.argv[1:])
