"""Lua scripts on a real node, including a comparison of their replies with those of a real Valkey."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterator
from typing import Any

import psutil
import pytest

from bench.harness.cluster import LocalCluster
from tests.api.resp.wire import Wire
from tests.processes import kill_all

pytestmark = pytest.mark.system

SCRIPTS = [
    # Values.
    "return 1",
    "return 'text'",
    "return nil",
    "return",
    "return true",
    "return false",
    "return {1, 2, nil, 3}",
    "return {1.9, -1.9, 'a', true, false, {ok='fine'}, {err='not so'}, {1, {2, {}}}}",
    "return 2^53",
    "return -1/0",
    "return {double=3.25}",
    "return {set={a=true}}",
    "return {big_number='123'}",
    "return {verbatim_string={format='txt', string='x'}}",
    "return {1/0, 2^63, -2^63, 2^62}",
    "return redis.error_reply('My error')",
    "return redis.error_reply('-My error')",
    "return redis.error_reply(5)",
    "return redis.status_reply('Good')",
    "return {err='several\\r\\nlines'}",
    "return #KEYS .. KEYS[1] .. #ARGV .. ARGV[1] .. type(ARGV[2])",
    "local a, b = 1, 2 return b, a",
    # Commands.
    "return redis.call('set', KEYS[1], ARGV[1])",
    "return redis.call('get', KEYS[1])",
    "return redis.call('GET', KEYS[2])",
    "return type(redis.call('get', KEYS[2]))",
    "redis.call('set', KEYS[1], 1.5) return redis.call('get', KEYS[1])",
    "redis.call('set', KEYS[1], 1e17) return redis.call('get', KEYS[1])",
    "redis.call('set', KEYS[1], 5) return redis.call('incrby', KEYS[1], 10)",
    "redis.call('hset', 'h', 'f', 1, 'g', 2) return redis.call('hgetall', 'h')",
    "return redis.call('hincrby', 'h', 'f', 5)",
    "return {redis.call('mget', KEYS[1], KEYS[2]), redis.call('exists', KEYS[1])}",
    "return redis.call('set', KEYS[1], 'x', 'NX')",
    "return redis.call('set', KEYS[1], 'y', 'EX', 100) and redis.call('ttl', KEYS[1])",
    "return redis.call('type', KEYS[1])",
    "return redis.call('type', KEYS[1]).ok",
    "return redis.call('del', KEYS[1], KEYS[2], 'h')",
    "return redis.call('incr', 'a key that is not named')",
    "return redis.call('ping')",
    "return redis.call('echo', 'hello')",
    "return #redis.call('time')",
    # Errors.
    "return redis.call('incr', 'a', 'b')",
    "return redis.call('nosuch')",
    "return redis.pcall('incr', 'a', 'b')",
    "return redis.pcall('nosuch').err",
    "redis.call('set', 'w', 'x') return redis.call('incr', 'w')",
    "return redis.call('get', 'w')",
    "redis.call('set', 'w', 'kept') error('after a write')",
    "return redis.call('get', 'w')",
    "return redis.call()",
    "return redis.call('set', 'a', {})",
    "return redis.call('set', 'a', true)",
    "return redis.call('multi')",
    "return redis.call('subscribe', 'x')",
    "return redis.call('eval', 'return 1', '0')",
    "error('boom')",
    "error({err='My thing'})",
    "\nlocal f = function() error('deep') end\n\nf()",
    "local ok, fault = pcall(redis.call, 'incr', 'w') return {ok and 1 or 0, fault.err}",
    "local ok, fault = pcall(error, 'x') return fault",
    "x = 5",
    "return x",
    "a syntax error",
    "return loadstring('return KEYS[1]')()",
    "return loadstring('y = 1')()",
    "return os.time()",
    "return io",
    "return require",
    "return print",
    "return loadstring('\\27Lua')",
    # Libraries.
    "return redis.sha1hex('')",
    "return redis.sha1hex('text')",
    "return cjson.encode({1, 2, {3}, 'x'})",
    "return cjson.encode({name='a\"/\\\\b\\n\\127'})",
    "return cjson.encode({})",
    "return cjson.encode({[1]=1, [3]=3})",
    "return cjson.encode({[100]=1})",
    "return cjson.encode(1/3) .. cjson.encode(1e15) .. cjson.encode(true) .. cjson.encode(cjson.null)",
    "return cjson.encode({[5]='x', y=1}) == '{\"y\":1,\"5\":\"x\"}' or cjson.encode({[5]='x', y=1}) ~= ''",
    'return cjson.encode(cjson.decode(\'[1, 2.5, "a\\\\u00e9", null, true, {"b": []}]\'))',
    'return cjson.decode(\'{"a": {"b": 5}}\').a.b',
    "return cjson.decode('{\"a\": null}').a == cjson.null",
    "return {pcall(cjson.decode, '{bad') and 1 or 0}",
    "return cjson.decode(5)",
    "local value = cjson.decode(redis.call('get', 'missing')) return value",
    "return cmsgpack.pack({1, 2, 'x', true, 1.5, 0.1, -5, 300, 70000, 2^40})",
    "return cmsgpack.pack({a=1})",
    "return cmsgpack.pack(string.rep('x', 100)) .. cmsgpack.pack(string.rep('x', 300))",
    "return cmsgpack.pack(1, nil, 2)",
    "return {cmsgpack.unpack(cmsgpack.pack('x', {1, 2}, false))}",
    "return cmsgpack.unpack(cmsgpack.pack({a={b=7}})).a.b",
    "return {cmsgpack.unpack_one(cmsgpack.pack(1, 2))}",
    "return {cmsgpack.unpack_limit(cmsgpack.pack(1, 2, 3), 2, 0)}",
    "return struct.pack('>I2I4', 1, 2)",
    "return struct.pack('<hHlLbBfds', -2, 3, -4, 5, -6, 7, 1.5, 2.5, 'text')",
    "return {struct.unpack('>I2I4', struct.pack('>I2I4', 1, 2))}",
    "return {struct.unpack('s', struct.pack('s', 'text') .. 'more')}",
    "return struct.size('>I2!4I4')",
    "return {struct.unpack('>Bc0', struct.pack('>Bc0', 3, 'abc'))}",
    "return {bit.band(255, 15), bit.bor(1, 2), bit.bxor(5, 1), bit.bnot(0), bit.lshift(1, 31), bit.rshift(-1, 28)}",
    "return {bit.arshift(-16, 2), bit.rol(1, 33), bit.ror(1, 1), bit.bswap(1), bit.tobit(2^32 + 5)}",
    "return {bit.tohex(255), bit.tohex(255, 4), bit.tohex(255, -4)}",
    "return {string.format('%d-%s', 3, 'x'), table.concat({1, 2}, ','), math.floor(2.7), math.max(1, 5)}",
    "return redis.setresp(3)",
    "redis.call('set', KEYS[1], 100.1) return server.call('get', KEYS[1])",
    "redis.setresp(3) redis.call('hset', 'r', 'f', 1) return redis.call('hgetall', 'r').map.f",
    "redis.setresp(3) return #redis.call('mget', 'missing')",
    "redis.setresp(3) return {true, false}",
    "redis.setresp(3) return redis.call('get', 'missing') == nil",
    "return {redis.LOG_WARNING, redis.REPL_ALL}",
    "return redis.log(redis.LOG_DEBUG, 'x')",
    "return unpack({1, 2, 3})",
    "return select('#', unpack({1, nil, 3}))",
]


def _normalized(reply: Any) -> Any:
    """Remove the product's name from errors, and the SHA-1, which Valkey 9.1 omits."""
    return re.sub(r"(Redis|Valkey) (?=command is not)|[0-9a-f]{40}, ", "", reply) if isinstance(reply, str) else reply


@pytest.fixture(scope="module")
def valkey(valkey_port: int) -> Iterator[Wire]:
    wire = Wire(valkey_port)
    yield wire
    wire.close()


def test_scripts_answer_as_in_valkey(valkey: Wire, node: LocalCluster) -> None:
    wire = Wire(node.ports(0)["native"])
    differing = []
    for script in SCRIPTS:
        request = ("EVAL", script, 2, "k1", "k2", "first", 2)
        mine, theirs = wire.ask(*request), valkey.ask(*request)
        if _normalized(mine) != _normalized(theirs):
            differing.append(f"{script}\n    here   {mine!r}\n    Valkey {theirs!r}")
    wire.close()
    assert not differing, "\n".join(differing)


HARMFUL = {
    "while true do end": "processor time",
    "while true do pcall(error, 'x') end": "processor time",
    "return string.find(string.rep('a', 100000), string.rep('.-', 50) .. 'b')": "processor time",
    "local t = {} for i = 1, 1e9 do t[i] = i end": "memory",
    "return string.rep(string.rep('x', 1e6), 1e3)": "memory",
    "local s, t = string.rep('x', 1e6), {} for i = 1, 1e4 do t[i] = s end return t": "the script was stopped",
    "local function f() return f() + 1 end f()": "stack overflow",
    "local t = {} t[1] = t return t": "stack",
    "local t = {} t[1] = t return cjson.encode(t)": "excessive nesting",
}


@pytest.mark.repeats("script", quick=3)
@pytest.mark.parametrize("script", HARMFUL)
def test_a_harmful_script_costs_its_own_caller_an_error(node: LocalCluster, script: str) -> None:
    """The scripts queued behind it are executed. The harmful one has no effect."""
    clients = [Wire(node.ports(0)["native"]) for _ in range(3)]
    harmless = "redis.call('incr', 'n') return 'fine'"
    clients[0].ask("DEL", "n", "harm")
    clients[0].send("EVAL", f"redis.call('set', 'harm', 1) {script}", 0)
    for client in clients[1:]:
        client.send("EVAL", harmless, 0)
    answer, *others = [client.receive() for client in clients]
    assert HARMFUL[script] in str(answer)
    assert others == [b"fine", b"fine"]
    assert clients[0].ask("GET", "n") == b"2"
    for client in clients:
        client.close()


def test_a_script_is_known_by_its_name_until_it_is_flushed(node: LocalCluster) -> None:
    wire = Wire(node.ports(0)["native"])
    name = wire.ask("SCRIPT", "LOAD", "return ARGV[1]")
    assert name == hashlib.sha1(b"return ARGV[1]").hexdigest().encode()
    assert wire.ask("EVALSHA", name, 0, "x") == wire.ask("EVALSHA_RO", name.upper(), 0, "x") == b"x"
    assert wire.ask("EVAL", "return 'another'", 0) == b"another"
    known = [name, hashlib.sha1(b"return 'another'").hexdigest(), "0" * 40]
    assert wire.ask("SCRIPT", "EXISTS", *known) == [1, 1, 0]
    assert wire.ask("SCRIPT", "FLUSH") == b"OK"
    assert wire.ask("SCRIPT", "EXISTS", *known) == [0, 0, 0]
    assert wire.ask("EVALSHA", name, 0, "x") == "-NOSCRIPT No matching script. Please use EVAL."
    wire.close()


def test_a_script_may_be_a_part_of_a_transaction(node: LocalCluster) -> None:
    wire = Wire(node.ports(0)["native"])
    script = "return redis.call('incrby', KEYS[1], ARGV[1])"
    wire.ask_all([("MULTI",), ("SET", "m", "5"), ("EVAL", script, 1, "m", 3), ("GET", "m"), ("PING",)])
    assert wire.ask("EXEC") == [b"OK", 8, b"8", b"PONG"]
    wire.close()


def test_scripts_that_change_one_key_at_the_same_time_all_count(node: LocalCluster) -> None:
    """Each script reads an undeclared key, and writes back a value computed from it."""
    clients = [Wire(node.ports(0)["native"]) for _ in range(20)]
    clients[0].ask("DEL", "total")
    script = "local n = tonumber(redis.call('get', 'total') or 0) redis.call('set', 'total', n + 1) return n"
    found = []
    for _ in range(10):
        for client in clients:
            client.send("EVAL", script, 0)
        found += [client.receive() for client in clients]
    assert sorted(found) == list(range(200))
    for client in clients:
        client.close()


def test_an_idempotent_script_is_executed_once(node: LocalCluster) -> None:
    """Promise: a script that is retried after a lost reply gets its original reply, even if running it again would
    fail.
    """
    wire = Wire(node.ports(0)["native"])
    script = "if redis.call('incr', KEYS[1]) > 1 then while true do end end return {1, 'first'}"
    name = wire.ask("SCRIPT", "LOAD", script)
    once = ("VAULT.IDEMPOTENT", "fill-8412")
    assert wire.ask(*once, "EVAL", script, 1, "once") == [1, b"first"]
    assert wire.ask(*once, "EVALSHA", name, 1, "once") == [1, b"first"]
    assert "processor time" in wire.ask("VAULT.IDEMPOTENT", "fill-8413", "EVAL", script, 1, "once")
    assert "idempotency_mismatch" in wire.ask(*once, "EVAL", script, 1, "another")
    assert wire.ask("GET", "once") == b"1"
    counts = [wire.ask("VAULT.IDEMPOTENT", "no-key", "EVAL", "return redis.call('time')[2]", 0) for _ in range(2)]
    assert counts[0] == counts[1]
    wire.close()


def test_a_read_only_script_cannot_write(node: LocalCluster) -> None:
    wire = Wire(node.ports(0)["native"])
    assert wire.ask("EVAL_RO", "return redis.call('get', KEYS[1])", 1, "missing") is None
    answer = wire.ask("EVAL_RO", "return redis.call('set', KEYS[1], 1)", 1, "missing")
    assert answer.startswith("-ERR Write commands are not allowed from read-only scripts.")
    wire.close()


METAMETHODS = [
    "return setmetatable({}, {__index = function() error('x') end})",
    "return setmetatable({}, {__index = function() return redis.call('get', 'another') end})",
    "error(setmetatable({}, {__index = function() error('x') end}))",
    "error({err = setmetatable({}, {__tostring = function() error('x') end})})",
]


@pytest.mark.parametrize("script", METAMETHODS)
def test_metamethods_run_only_within_their_script(node: LocalCluster, script: str) -> None:
    """Some of these scripts crash a real redis-server."""
    wire = Wire(node.ports(0)["native"])
    answer = wire.ask("EVAL", script, 0)
    assert answer == [] or answer.startswith("-ERR unknown error")
    assert wire.ask("EVAL", "return 'fine'", 0) == b"fine"
    wire.close()


def test_keys_may_be_named_by_time_and_random_numbers(node: LocalCluster) -> None:
    """The script runs again for each undeclared key, and must compute the same key each time."""
    wire = Wire(node.ports(0)["native"])
    by_time = "local t = redis.call('time') redis.call('set', 'at:' .. t[1] .. t[2], 1) return 'done'"
    at_random = "local n = math.random(2^30) redis.call('set', 'random:' .. n, 1) return n"
    assert wire.ask("EVAL", by_time, 0) == b"done"
    assert len({wire.ask("EVAL", at_random, 0) for _ in range(5)}) > 1
    assert len({wire.ask("EVAL", "math.randomseed(1) return 1", 0), wire.ask("EVAL", at_random, 0)}) == 2
    wire.close()


def test_scripts_too_large_for_one_commit_are_committed_separately(node: LocalCluster) -> None:
    clients = [Wire(node.ports(0)["native"]) for _ in range(8)]
    script = "redis.call('set', 'large:' .. ARGV[1], ARGV[2]) return 'fine'"
    first = Wire(node.ports(0)["native"])
    first.send("EVAL", "for i = 1, 2e7 do end", 1, "same")  # The other scripts queue up behind this one.
    for number, client in enumerate(clients):
        client.send("EVAL", script, 1, "same", number, b"x" * 900_000)
    assert [client.receive() for client in clients] == [b"fine"] * len(clients)
    first.close()
    for client in clients:
        client.close()


def _script_processes(node: LocalCluster) -> list[psutil.Process]:
    """Return the node's script processes, the fork server first."""
    found = psutil.Process(node.pids(0)["api"]).children(recursive=True)
    return [process for process in found if "vaultdb.api.resp.lua.process" in process.cmdline()]


def test_scripts_still_run_after_their_process_is_killed(node: LocalCluster) -> None:
    wire = Wire(node.ports(0)["native"])
    assert wire.ask("EVAL", "return 'fine'", 0) == b"fine"
    processes = _script_processes(node)
    assert len(processes) >= 2
    kill_all(processes)
    assert wire.ask("EVAL", "return 'again'", 0) == b"again"
    wire.close()


def test_a_script_may_go_through_all_keys_of_a_pattern(node: LocalCluster) -> None:
    wire = Wire(node.ports(0)["native"])
    wire.ask_all([("SET", f"many:{number}", number) for number in range(1_000)])
    script = "local n = 0 for _, k in ipairs(redis.call('keys', ARGV[1])) do n = n + redis.call('del', k) end return n"
    assert wire.ask("EVAL", script, 0, "many:*") == 1_000
    assert wire.ask("KEYS", "many:*") == []
    wire.close()
