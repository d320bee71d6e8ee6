"""Exercises a node with aiohttp, and prints each response. The arguments are the node's URL and a key."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import AsyncIterator
from urllib.parse import quote

import aiohttp


async def chunks() -> AsyncIterator[bytes]:
    yield b"10"
    yield b"1"


async def main(node: str, key: str) -> None:
    path = f"/key/{quote(key)}"
    async with aiohttp.ClientSession(node) as session:
        async with session.put(path, data="100.50 €") as put:
            print(await put.text())
            revision = (await put.json())["revision"]
        async with session.get(path) as fetched:
            print(await fetched.text())
        async with session.put(path, data="0", headers={"If-None-Match": "*"}) as refused:
            print(await refused.text())
        async with session.put(path, data=chunks(), headers={"If-Match": put.headers["ETag"]}) as changed:
            print(await changed.text())
        async with session.get("/keys", params={"prefix": key}, headers={"Accept": "application/x-ndjson"}) as scan:
            async for line in scan.content:
                print(line.decode(), end="")
        async with session.delete(path) as deleted:
            print(await deleted.text())
        async with session.get("/watch", params={"prefix": key, "from_revision": revision}) as watch:
            async for line in watch.content:
                if line.startswith(b"id"):
                    print(line.decode(), end="")
                if b'"deleted":true' in line:
                    break


asyncio.run(main(*sys.argv[1:]))
