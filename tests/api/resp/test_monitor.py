"""MONITOR."""

from __future__ import annotations

import re

from tests.api.resp.client import PatientClient
from tests.api.resp.lua import test_execution
from tests.api.resp.test_databases import ask, connect
from tests.api.resp.wire import replies_of
from tests.api.served_node import with_ports

run = test_execution.run


def seen(monitor):
    lines, monitor.client.received = replies_of(monitor.client.received), b""
    return [re.fullmatch(r"\d+\.\d{6} \[(\d+) \S+\] (.*)", line.decode()).expand(r"\1 \2") for line in lines]


def test_every_command_is_shown_once(run):
    async def scenario(first):
        monitor, client = await connect(first, 0, 0)
        await ask(client, "GET a")
        assert await ask(monitor, "MONITOR") == b"OK"
        monitor.client.received = b""
        await ask(client, "GET a")
        await client.ask(("SET", "a", b'"\n\xff'))
        await ask(client, "typo", "SELECT 3", "MULTI", "GET a", "EXEC")
        assert seen(monitor) == [
            '0 "GET" "a"', r'0 "SET" "a" "\"\n\xff"', '3 "SELECT" "3"', '3 "MULTI"', '3 "GET" "a"', '3 "EXEC"',
        ]  # fmt: skip
        await ask(client, "SADD s 1", "SADD s 2", f"SADD {'k' * 5_000} 3", "SADD s 4")  # They are merged, and split.
        assert [line[-2] for line in seen(monitor)] == [*"1234"]
        await client.ask(("SET", "a", "x" * 100_000))
        assert seen(monitor)[0].endswith('x" "(truncated)"')
        await ask(monitor, "RESET")
        assert client.session.fast_get_level is None
        await ask(client, "SELECT 0")
        assert client.session.fast_get_level is not None
        assert replies_of(monitor.client.received) == [b"RESET"]

    run(scenario)


def test_a_monitor_needs_to_read_everything_and_sees_no_secrets():
    async def scenario(ports):
        await ports.create("reader", read=[""])
        await ports.create("app", read=["a"], write=[""])
        monitor, client = [await ports.redis(name, PatientClient) for name in ("reader", "app")]
        assert (await ask(client, "MONITOR")).startswith("-NOPERM")
        assert await ask(monitor, "MONITOR") == b"OK"
        monitor.client.received, token = b"", ports.secrets["app"]
        lines = [
            f"AUTH {token}", f"HELLO 2 AUTH app {token}", f"CONFIG SET requirepass {token}", token,
            f"SENTINEL SET local auth-pass {token}",
            f"VAULT.PUT a 1 LEASE {token}", f"VAULT.ONCE {token} 1 1 VAULT.LEASE KEEP {token}",
        ]  # fmt: skip
        await ask(client, *lines)
        await ask(PatientClient(ports, client.connections), "GET anonymous")
        shown = seen(monitor)
        assert [line.split('"')[1] for line in shown] == [
            "AUTH",
            "HELLO",
            "CONFIG",
            "SENTINEL",
            "VAULT.PUT",
            "VAULT.ONCE",
        ]
        assert token not in str(shown)
        await ports.root.revoke_token("reader")
        await ask(client, "SET a 1")
        assert (seen(monitor), monitor.client.is_closed) == ([], True)

    with_ports(scenario)
