"""Exercises a node with requests, and prints each response. The arguments are the node's URL and a key."""

from __future__ import annotations

import sys
from urllib.parse import quote

import requests


def main(node: str, key: str) -> None:
    url = f"{node}/key/{quote(key)}"
    with requests.Session() as session:
        put = session.put(url, "100.50 €".encode())
        print(put.text)
        print(session.get(url).text)
        print(session.put(url, "0", headers={"If-None-Match": "*"}).text)
        chunks = iter([b"10", b"1"])
        print(session.put(url, chunks, headers={"If-Match": put.headers["ETag"]}).text)
        accept = {"Accept": "application/x-ndjson"}
        with session.get(f"{node}/keys", params={"prefix": key}, headers=accept, stream=True) as scan:
            for line in scan.iter_lines():
                print(line.decode())
        print(session.delete(url).text)
        parameters = {"prefix": key, "from_revision": str(put.json()["revision"])}
        with session.get(f"{node}/watch", params=parameters, stream=True) as watch:
            for line in watch.iter_lines(chunk_size=1):
                if line.startswith(b"id"):
                    print(line.decode())
                if b'"deleted":true' in line:
                    break


main(*sys.argv[1:])
