"""Unsupported commands are counted, and become a finding."""

from __future__ import annotations

import pytest
import redis

from tests.api.resp.client import PatientClient
from tests.api.resp.lua import test_execution
from tests.api.resp.test_databases import ask, connect
from tests.api.served_node import with_ports
from vaultdb import limits

run = test_execution.run


def test_commands_count_however_they_are_sent_but_probes_do_not(run):
    async def scenario(first):
        (client,), unsupported = await connect(first, 0), first.connections.unsupported
        await ask(client, "CLIENT MAINT_NOTIFICATIONS ON", "CLUSTER SLOTS", "CONFIG HELP", "GET", "s3cr3t")
        assert unsupported.total == 0
        await ask(client, "pfadd k v", "MULTI", "PFADD k v", "EXEC", "ACL LIST")
        await ask(client, "CLIENT REPLY SKIP", "LCS a b", "MULTI", "EVAL \"redis.call('SORT', 'k')\" 0", "EXEC")
        counts = {one["command"]: one["count"] for one in unsupported.status()}
        assert counts == {"PFADD": 2, "ACL LIST": 1, "LCS": 1, "SORT": 1}
        await ask(client, *[letter * length for letter in "xy" for length in range(1, 30)])
        assert len(unsupported.status()) == limits.UNSUPPORTED_COMMANDS_MAX

    run(scenario)


REFUSED = {
    "FLUSHDB": (["SELECT 1", "FLUSHDB"], "use one of the databases 3 to 15"),
    "FLUSHALL": (["SELECT 3", "FLUSHALL"], "use FLUSHDB"),
    "KEYS": (["MULTI", "KEYS *"], "send it separately"),
    "CONFIG SET": (["CONFIG SET appendonly no"], "cannot be changed"),
    "CLIENT PAUSE": (["CLIENT PAUSE 1"], "does not have"),
    "HEXPIRE": (["EVAL \"redis.pcall('HEXPIRE', 'h') return 1\" 0"], "use a key for each field"),
    "DBSIZE": (["EVAL \"redis.pcall('DBSIZE') return 1\" 0"], "outside the script"),
    "OBJECT": (["RPUSH long" + " x" * 3_000, "PING", "LRANGE long 0 -1", "OBJECT FREQ long"], "not tracked"),
    "GET": (["SET a 1", "GET ''"], "the key is empty"),
    "SET": (["PING", f"SET {'secret' * 1_000} 1"], "too large"),
    "PSUBSCRIBE": (["PSUBSCRIBE " + "[" * 999], "use a shorter one"),
    "BITOP": (["BITOP diff k a b"], "the option DIFF"),
    "HSCAN": (["HSCAN h 0 MATCH NOVALUES", "HSCAN h 0 COUNT 1 NOVALUES"], "use HKEYS"),
    "XADD": (["XADD s ACKED MAXLEN 1 * f v"], "trim with MINID"),
    "XREADGROUP": (["XREAD CLAIM 1 STREAMS s 0", "XREADGROUP GROUP g c CLAIM 1 STREAMS s >"], "use XAUTOCLAIM"),
}


@pytest.mark.parametrize("name", REFUSED)
def test_a_refusal_counts_once_with_its_reason(run, name):
    lines, reason = REFUSED[name]

    async def scenario(first):
        (client,), unsupported = await connect(first, 0), first.connections.unsupported
        await ask(client, "EVAL \"redis.pcall('MULTI') redis.pcall('GET')\" 0", "INCR", "FLUSHDB x", *lines)
        (one,) = unsupported.status()
        assert (one["command"], one["count"]) == (name, 1)
        assert reason in one["limit"] + one["reason"]
        assert "secret" not in str(one)

    run(scenario)


def test_an_error_gives_the_remedy(run):
    async def scenario(first):
        (client,) = await connect(first, 0)
        assert (await ask(client, "FCALL f 0")).endswith("'f' '0' (VaultDB has no functions; use EVAL)")
        assert "Try CLIENT HELP. (VaultDB has no client tracking" in await ask(client, "CLIENT TRACKING ON")
        assert (await ask(client, "SET k v IFEQ w")).startswith("-ERR syntax error (VaultDB does not have the option")
        assert await ask(client, "GETEX k IFEQ w") == "-ERR syntax error"

    run(scenario)


def test_only_clients_that_have_logged_in_count():
    async def scenario(ports):
        client = await ports.redis("root", PatientClient)
        await ask(client, "PFADD k v", "RESET", "LCS a b")
        assert [(one["command"], one["client"]) for one in client.connections.unsupported.status()] == [
            ("PFADD", "root")
        ]

    with_ports(scenario)


@pytest.mark.system
def test_status_names_the_command_and_its_client(node):
    with redis.Redis("127.0.0.1", node.ports(0)["native"], client_name="risk", protocol=3) as client:
        client.pipeline(transaction=False).pfadd("k", "v").pfadd("k", "w").execute(raise_on_error=False)
    printed = " ".join(node.launch("status").stdout.split())
    assert "unsupported Redis commands: PFADD from risk at 127.0.0.1 (2 times: VaultDB has no Hyper" in printed
    assert printed.count("from risk") == 1
