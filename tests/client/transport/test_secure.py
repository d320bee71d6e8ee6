"""The client on both ports of a node that requires TLS and tokens."""

from __future__ import annotations

import asyncio
import inspect
import re
import uuid
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from tests.certificates import made_certificates
from tests.client import test_batches_and_locks, test_contract, test_feeds, test_mirror, test_ranges, test_tapes
from tests.client.conftest import HISTORY_REVISIONS, connect
from tests.patient import PatientCluster
from tests.processes import PATIENCE_S, wait_until
from vaultdb import AsyncClient, Client
from vaultdb.cli import connection
from vaultdb.cli.admin import top
from vaultdb.cli.options import ClusterOptions
from vaultdb.cli.transfer import common, redis_copy
from vaultdb.client._core.reading import ranges
from vaultdb.client._core.requests import Batch
from vaultdb.client._transport.error_decoder import decode_error
from vaultdb.client.admin import ClusterAdmin
from vaultdb.errors import ConfigInvalid, Unauthorized, Unavailable
from vaultdb.files.records import ImportRecord
from vaultdb.net import tokens
from vaultdb.net.tls import Trust

pytestmark = pytest.mark.system

TOKEN = tokens.generate()
REVOKED = {"code": "unauthorized", "outcome": "rejected"}


@pytest.fixture(scope="module")
def secure(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[str, str]]:
    """The address of a node, and the path of its CA certificate."""
    directory: Path = tmp_path_factory.mktemp("keys")
    security = {f"security.{name}": path for name, path in made_certificates(directory).items()}
    with tokens.new_file(directory / "root.token") as kept:
        kept.write(TOKEN)
    security |= {"security.root_token_sha256": tokens.digest_of(TOKEN), "security.tokens": "true"}
    security |= {"security.token_file": f"{directory}/root.token"}
    with PatientCluster(1, settings=security | {"storage.history_revisions": str(HISTORY_REVISIONS)}) as running:
        yield f"127.0.0.1:{running.base_port}", f"{directory}/ca.crt"


def test_a_rejected_certificate_is_reported_immediately(secure: tuple[str, str], tmp_path: Path) -> None:
    """Promise: with a wrong --cacert, a call fails immediately instead of retrying until its timeout."""
    address, _ = secure
    made_certificates(tmp_path)

    async def send_request() -> None:
        async with AsyncClient(address, cacert=f"{tmp_path}/ca.crt", token=TOKEN, timeout_s=10_000) as client:
            await client.get("a")

    with Client(address, cacert=f"{tmp_path}/ca.crt", token=TOKEN, timeout_s=10_000) as client:
        with pytest.raises(Unavailable, match="its certificate is not accepted"):
            client.get("a")
        with pytest.raises(Unavailable, match="its certificate is not accepted"):
            client.put("a", b"")
    with pytest.raises(Unavailable, match="its certificate is not accepted"):
        asyncio.run(send_request())


def test_threads_switch_to_the_native_port(secure: tuple[str, str]) -> None:
    """Planted bug: the handshake omits the token, so all calls keep using HTTP."""
    address, cacert = secure
    with Client(address, cacert=cacert, token=TOKEN) as client:
        node = client._calls.executor.nodes.all[0]
        wait_until(lambda: client.increment("n") and node.is_open, "a native connection stands")
        total = client.increment("n")
        assert client.get("n") == b"%d" % total


def test_tasks_switch_to_the_native_port(secure: tuple[str, str]) -> None:
    address, cacert = secure

    async def main() -> None:
        async with AsyncClient(address, cacert=cacert, token=TOKEN) as client:
            node = client._calls.executor.nodes.all[0]
            async with asyncio.timeout(PATIENCE_S):
                while not node.is_open:
                    await client.increment("m")
            total = await client.increment("m")
            assert await client.get("m") == b"%d" % total

    asyncio.run(main())


class TokenRotator:
    """Rotates a token file. Each call of `next` writes a new token to it and revokes the previous one."""

    def __init__(self, admin: ClusterAdmin, file: Path) -> None:
        self.file = file
        self._admin = admin
        self._name = f"program-{uuid.uuid4().hex[:8]}-"
        self._count = 0
        self.next()

    def next(self) -> None:
        self._count += 1
        temporary = self.file.with_suffix(".new")
        with tokens.new_file(temporary) as kept:
            body = {"name": f"{self._name}{self._count}", "read": [""], "write": [""]}
            kept.write(self._admin.create_token(body)["token"])
        temporary.rename(self.file)
        if self._count > 1:
            self._admin.revoke_token(f"{self._name}{self._count - 1}")


@pytest.fixture
def rotation(secure: tuple[str, str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> TokenRotator:
    address, cacert = secure
    host, _, port = address.partition(":")
    admin = ClusterAdmin([(host, int(port))], timeout_s=PATIENCE_S, trust=Trust(cacert), token=TOKEN)
    rotation = TokenRotator(admin, tmp_path / "token")
    monkeypatch.setenv(tokens.FILE_VARIABLE, str(rotation.file))
    return rotation


def test_threads_reload_the_token_from_its_file(secure: tuple[str, str], rotation: TokenRotator) -> None:
    """Promise: programs keep working when their token is rotated. Planted bugs: the file is read only once; open
    connections keep using the old token.
    """
    address, cacert = secure
    with Client(address, cacert=cacert) as client:
        assert client.increment("threads") == 1
        rotation.next()
        node = client._calls.executor.nodes.all[0]
        wait_until(lambda: client.increment("threads") and node.is_open, "a native connection")
        rotation.next()
        total = client.increment("threads")
        assert client.get("threads") == b"%d" % total
        with client.watch("threads") as changes:
            rotation.next()
            assert client.increment("threads") == total + 1
            assert next(iter(changes)).changes == {"threads": b"%d" % (total + 1)}


def test_tasks_reload_the_token_from_its_file(secure: tuple[str, str], rotation: TokenRotator) -> None:
    """Promise: programs that use AsyncClient also keep working when their token is rotated."""
    address, cacert = secure

    async def main() -> None:
        async with AsyncClient(address, cacert=cacert) as client:
            assert await client.increment("tasks") == 1
            rotation.next()
            node = client._calls.executor.nodes.all[0]
            async with asyncio.timeout(PATIENCE_S):
                while not node.is_open:
                    await client.increment("tasks")
            rotation.next()
            total = await client.increment("tasks")
            assert await client.get("tasks") == b"%d" % total

    asyncio.run(main())


def test_writes_that_wait_during_a_rotation_are_retried_with_the_new_token(
    secure: tuple[str, str], rotation: TokenRotator, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The token is replaced after the node has executed a batch, whose second result the client sees as refused."""
    monkeypatch.delenv(tokens.FILE_VARIABLE)
    with Client(secure[0], cacert=secure[1], token_file=rotation.file) as client:
        send, keys = client._transport.send, [uuid.uuid4().hex for _ in range(2)]

        def refuse_once(port: Any, request: Any, *rest: Any) -> Any:
            reply = send(port, request, *rest)
            if type(request) is not Batch:
                return reply
            client._transport.send = send
            rotation.next()
            return reply._replace(result=[reply.result[0], decode_error("", REVOKED, None)])

        client._transport.send = refuse_once
        with client.batch() as batch:
            totals = [batch.increment(key) for key in keys]
        assert [total.value for total in totals] == [1, 1]


@pytest.mark.parametrize("client", ["blocking-native", "asynchronous-native", "blocking-http"], indirect=True)
def test_a_scan_continues_with_a_new_token(
    client: Any, rotation: TokenRotator, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ranges, "_page_limit", lambda _: 1)
    client.put_many(dict.fromkeys("abc", b""))
    vars(client._transport._login).update(vars(tokens.TokenSource(None, file=rotation.file)))
    client.close()
    entries = client.scan()
    assert next(entries).key == "a"
    rotation.next()
    assert [entry.key for entry in entries] == ["b", "c"]


def test_the_connections_of_commands_reload_the_token(
    secure: tuple[str, str], rotation: TokenRotator, monkeypatch: pytest.MonkeyPatch
) -> None:
    address, cacert = secure
    endpoints = {"nodes": {address: None}, "cacert": cacert, "cert": None, "token_file": str(rotation.file)}
    with (
        common.open_store(ClusterOptions(), address, cacert) as (store, _),
        redis_copy.target(ClusterOptions(), address, cacert) as target,
    ):
        admin = common.find_cluster(ClusterOptions(), address, cacert).admin
        for call in (lambda: store.put([ImportRecord(1, "k", b"")], uuid.uuid4().hex), lambda: [*store.scan("")[1]]):
            rotation.next()
            assert call()
        assert admin.members(stale=True)
        for _ in range(2):
            rotation.next()
            assert target.pipeline([["SET", "k", "1"]]) == [b"OK"]
    monkeypatch.delenv(tokens.FILE_VARIABLE)
    monkeypatch.setattr(connection, "_cache_key", lambda *_: "")
    monkeypatch.setattr(connection, "_cached", lambda _: endpoints)
    with Client(**connection._client_args(ClusterOptions(), None, None)) as client:
        rotation.next()
        assert client.get("k") == b"1"


def test_top_reloads_the_token(rotation: TokenRotator, monkeypatch: pytest.MonkeyPatch) -> None:
    sent: list[str] = []

    async def fetch(_client: Any) -> None:
        if len(sent) == 2:
            raise EOFError
        rotation.next()

    monkeypatch.setattr(top, "_REFRESH_S", 0)
    monkeypatch.setattr(top, "render", lambda *_: "")
    monkeypatch.setattr(top.output, "is_terminal", lambda: True)
    monkeypatch.setattr(top, "load", SimpleNamespace(fetch=fetch, merge=lambda _: {"nodes": ["node0"]}))
    clients = {"node0": SimpleNamespace(set_token=sent.append, close=lambda: None)}
    with pytest.raises(EOFError):
        asyncio.run(top._show(clients, tokens.TokenSource(None), 1, as_json=False))
    assert sent[0] != sent[1] == rotation.file.read_text()


def test_ping_checks_the_token(secure: tuple[str, str], rotation: TokenRotator) -> None:
    assert Client(secure[0], cacert=secure[1], token_file=rotation.file).ping()
    with pytest.raises(Unauthorized):
        Client(secure[0], cacert=secure[1], token="vault_wrong").ping()


def test_mistakes_with_a_token_file_are_reported(rotation: TokenRotator) -> None:
    for options in ({"token": TOKEN, "token_file": rotation.file}, {"token_file": TOKEN}, {"token_file": 3}):
        with pytest.raises(ConfigInvalid, match="token_file") as raised:
            Client("127.0.0.1:1", **options)
        assert TOKEN not in str(raised.value)


@pytest.fixture
def address(secure: tuple[str, str], monkeypatch: pytest.MonkeyPatch) -> str:
    monkeypatch.setenv("VAULTDB_CACERT", secure[1])
    monkeypatch.setenv("VAULTDB_TOKEN", TOKEN)
    with Client(secure[0]) as client:
        client.delete_range(everything=True)
    return secure[0]


@pytest.fixture(params=[f"{kind}-{way}" for kind in ("blocking", "asynchronous") for way in ("http", "native")])
def client(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[Any]:
    yield from connect(request, monkeypatch)


# The tests of streams run here again, with this module's `client`.
globals().update(
    (name, test)
    for module in (test_batches_and_locks, test_contract, test_feeds, test_mirror, test_ranges, test_tapes)
    for name, test in vars(module).items()
    if name.startswith("test_")
    and inspect.signature(test).parameters.keys() & {"client", "node"} == {"client"}
    and re.search(r"\.(watch|mirror|consume|feed)\(", inspect.getsource(test))
)


def test_poll_returns_the_entries_that_have_arrived_together(client: Any) -> None:
    tape, sizes = f"{uuid.uuid4().hex}/", []
    with client.consume(tape, "risk", ttl_s=3_600) as consumer, client.watch(tape) as events:
        consumer.poll(wait_s=0)
        for _ in range(20):
            client.append(tape, b"")
            next(events)  # The node sends each entry by itself.
        while sum(sizes) < 20:
            sizes.append(len(consumer.poll()))
    assert len(sizes) <= 4
