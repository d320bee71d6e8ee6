"""The Lua sandbox without a node: what scripts can reach, and the behaviour that needs no Valkey to check."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any

import msgpack
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from lupa import lua51

from tests.api.resp.lua.generated_calls import LIST_FUNCTIONS, Calls, run
from tests.api.resp.wire import replies_of
from vaultdb import limits
from vaultdb.api.resp.lua.conversion import to_lua
from vaultdb.api.resp.lua.sandbox import LuaSandbox, ScriptAborted
from vaultdb.api.resp.replies import OK, CommandError, LimitExceeded, Reply
from vaultdb.api.resp.session import REDIS_VERSION

SANDBOX = LuaSandbox(REDIS_VERSION)


def evaluate(script: str, *arguments: bytes) -> Any:
    reply = replies_of(run(SANDBOX, script, *arguments))[0]
    return re.sub(r" script: [0-9a-f]{40},", "", reply) if isinstance(reply, str) else reply


# A Python object is userdata in Lua, and cjson.null is the only userdata that a script may see.
FIND_USERDATA = """
local seen = {}
local function has_userdata(value)
    if type(value) == 'userdata' then return value ~= cjson.null end
    if type(value) ~= 'table' or seen[value] then return false end
    seen[value] = true
    for key, item in next, value do
        if has_userdata(key) or has_userdata(item) then return true end
    end
    return has_userdata(getmetatable(value))
end
"""
FUNCTIONS = sorted(name.decode() for name in evaluate(LIST_FUNCTIONS))


def test_the_walk_finds_the_functions_and_no_python_object() -> None:
    assert {"cmsgpack.unpack", "redis.call", "server.call", "loadstring", "os.clock"} < set(FUNCTIONS)
    assert evaluate(FIND_USERDATA + "return tostring(has_userdata(_G))") == b"false"


@settings(max_examples=20, derandomize=True)
@given(st.integers(), st.binary())
def test_no_function_returns_or_raises_a_python_object(seed: int, data: bytes) -> None:
    """A coroutine catches the error as it was raised, whereas `pcall` would extract its message."""
    calls = Calls(seed)
    for function in FUNCTIONS:
        for arguments in (calls.arguments(function), "ARGV[1]", "ARGV[2]"):
            call = f"coroutine.resume(coroutine.create(function() return {function}({arguments}) end))"
            script = f"{FIND_USERDATA} return tostring(has_userdata({{{call}}}))"
            assert evaluate(script, data, msgpack.packb([msgpack.Timestamp(7)])) == b"false", call


@pytest.mark.parametrize("value", [object(), "text", OK, (1,), [[len]], {b"key": 1j}, {frozenset(): 1}], ids=type)
def test_only_plain_values_enter_lua(value: object) -> None:
    with pytest.raises(TypeError, match="cannot be passed to Lua"):
        to_lua(lua51.LuaRuntime(), value)


def test_a_faulty_command_aborts_the_script() -> None:
    """The command may have made a part of its changes, which must not be committed."""

    def call(words: list[bytes]) -> Reply:
        if words == [b"raise"]:
            raise RuntimeError
        return [msgpack.Timestamp(7)]

    for command in (b"raise", b"return"):
        with pytest.raises(CommandError, match="ERR internal error"):
            SANDBOX.run(b"return redis.pcall(ARGV[1])", [], [command], call, 2, 1)


CATCHERS = [
    "pcall(fail)",
    "xpcall(fail, type)",
    "local is_first = true xpcall(error, function() if is_first then is_first = false fail() end end)",
    "coroutine.resume(coroutine.create(fail))",
    "pcall(coroutine.wrap(fail))",
    "pcall(string.gsub, 'a', 'a', fail)",
    "load(fail)",
    "load(coroutine.wrap(fail))",
]
FILL = "local s, t = string.rep('x', 1e4), {} for i = 1, 1e4 do t[i] = %s end"
LARGE_SOURCE = "local text = 'return {' .. string.rep('function() end,', 1e4) .. '}' collectgarbage()"


@pytest.mark.parametrize(
    "script",
    [
        *[f"local function fail() {FILL % 's .. i'} end {catcher}" for catcher in CATCHERS],
        f"load(function() {FILL % 'cjson.encode({s, i})'} end)",
        f"{LARGE_SOURCE} loadstring(text, 'name')",
        f"{LARGE_SOURCE} load(function() local piece = text text = nil return piece end)",
    ],
)
def test_a_script_cannot_catch_running_out_of_memory(script: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "SCRIPT_MEMORY_BYTES_MAX", 3 * limits.MIB // 2)
    with pytest.raises(LimitExceeded, match="memory"):
        run(LuaSandbox(REDIS_VERSION), script)


@pytest.mark.parametrize("catcher", CATCHERS)
def test_a_script_cannot_catch_the_abort_of_a_command(catcher: str) -> None:
    def call(words: list[bytes]) -> Reply:
        calls.append(words)
        raise ScriptAborted

    calls: list[list[bytes]] = []
    script = f"local function fail() redis.pcall('first') end {catcher} redis.pcall('second')"
    with pytest.raises(ScriptAborted):
        SANDBOX.run(script.encode(), [], [], call, 2, 1)
    assert calls == [[b"first"]]


@pytest.mark.parametrize("access", [b"return value.seconds", b"value.seconds = 1", b"return value.__class__"])
def test_attributes_would_be_refused_if_an_object_got_into_lua(access: bytes) -> None:
    with pytest.raises(AttributeError, match="scripts cannot access Python objects"):
        LuaSandbox(REDIS_VERSION)._lua.execute(b"local value = ... " + access, msgpack.Timestamp(7))


REPLIES = {
    "return redis.call('echo', 100.1)": b"100.1",
    "return redis.call('echo', 1e15)": b"1000000000000000",
    "return redis.call('echo', 1.5e-9)": b"1.5e-9",
    "return {double = 0.1}": b"0.1",
    "return {[true] = 'not an element'}": [],
    "return unpack({}, -2^31, 2^31 - 1)": "-ERR user_script:1: too many results to unpack on @user_script:1.",
    "return select('#', unpack({}, 1, 7997))": 7_997,
    "return type(os.clock())": b"number",
    "return server == redis": 1,
    "math.randomseed(1) return math.random(1000000)": 41_631,
    "cjson.encode_number_precision(3) return cjson.encode(math.pi)": b"3.14",
    "cjson.encode_sparse_array(true) return cjson.encode({[100] = 1})": b'{"100":1}',
    "cjson.encode_invalid_numbers('null') return cjson.encode({1/0})": b"[null]",
    "cjson.new().encode_number_precision(3) return cjson.encode(0.12345)": b"0.12345",
    "return cmsgpack.unpack('\\196\\2ab')": b"ab",
    "return cmsgpack.unpack('\\214\\255\\0\\0\\0\\7')": (
        "-ERR user_script:1: Bad data format in input. on @user_script:1."
    ),
    "\n\nreturn redis.call('other')": "-ERR Unknown command called from script on @user_script:3.",
    "#!lua\nlocal function f()\nreturn bit.bnot()\nend\nreturn f()": (
        "-ERR user_script:3: bad argument #1 to 'bnot' (number expected, got no value) on @user_script:3."
    ),
    "return {xpcall(cjson.decode, function() return tostring(pcall(cjson.decode, '[')) end)}": [None, b"false"],
    "return redis.set_repl(redis.REPL_ALL)": None,
    "redis.set_repl(redis.REPL_NONE)": (
        "-ERR VaultDB replicates every write, so only REPL_ALL is supported. on @user_script:1."
    ),
}


@pytest.mark.parametrize("script", REPLIES)
def test_replies(script: str) -> None:
    assert evaluate(script) == REPLIES[script]


@pytest.mark.parametrize(
    "change",
    [
        "cjson.encode_number_precision(3)",
        "cjson.decode_max_depth(1) error('fails')",
        "cjson.encode = nil",
        "_G.cjson = nil",
        "redis.setresp(3)",
        "collectgarbage('setpause', 1000)",
        "pcall(cjson.encode, pcall)",
    ],
)
def test_a_script_does_not_affect_the_next_one(change: str) -> None:
    probe = "return {cjson.encode(cjson.decode('[[0.12345]]')), false, collectgarbage('setpause', 200)}"
    evaluate(change)
    assert evaluate(probe) == [b"[[0.12345]]", None, 200]


@pytest.mark.repeats("work")
@pytest.mark.parametrize("work", ["cjson.encode({s, i})", "cmsgpack.pack(s, i)", "struct.pack('si', s, i)"])
def test_libraries_work_after_memory_ran_out_in_one_of_them(work: str) -> None:
    fill = "local s, t = string.rep('x', 1e5), {} for i = 1, 600 do t[i] = s .. i end"
    with pytest.raises(LimitExceeded, match="memory"):
        evaluate(f"{fill} for i = 1, 1e3 do t[-i] = {work} end")
    assert evaluate(f"local s, i = 'x', 1 return type({work})") == b"string"


@pytest.mark.parametrize("wrap", [bytes, lambda value: [value]], ids=["string", "array"])
def test_memory_may_run_out_while_a_reply_enters_lua(wrap: Callable[[bytes], Reply]) -> None:
    script = b"local t = {unpack({}, 1, 100)} for i = 1, 100 do t[i] = redis.call('get', i) end"
    with pytest.raises(LimitExceeded, match="the script exceeded its memory limit"):
        SANDBOX.run(script, [], [], lambda words: wrap(words[1].ljust(limits.MIB)), 2, 1)


def test_coroutines_that_a_script_has_dropped_are_collected() -> None:
    script = """for i = 1, 100 do
        coroutine.wrap(function() local kept = string.rep('x', 1e3):rep(1e3) .. i coroutine.yield() end)()
        collectgarbage()
    end
    return 1"""
    assert evaluate(script) == 1


def test_the_libraries_do_not_call_python(monkeypatch: pytest.MonkeyPatch) -> None:
    """A call into Python costs several times as much as packing a small table."""
    calls: list[object] = []
    monkeypatch.setattr(LuaSandbox, "_host", lambda _, *arguments: calls.append(arguments))
    script = """local t = cjson.decode(cjson.encode(cmsgpack.unpack(cmsgpack.pack({n = 5}))))
        return bit.bor(struct.unpack('i', struct.pack('i', t.n)), 0) and t.n"""
    assert run(LuaSandbox(REDIS_VERSION), script) == b":5\r\n"
    assert not calls


@pytest.mark.parametrize(
    "attempt",
    ["pcall(redis.call, 'get')", "xpcall(f, f)", "coroutine.resume(coroutine.create(f))", "pcall(coroutine.wrap(f))"],
)
def test_an_aborted_script_cannot_continue(attempt: str) -> None:
    def call(_words: list[bytes]) -> Reply:
        raise ScriptAborted

    script = f"local function f() redis.call('get') end for i = 1, 1e15 do {attempt} end"
    with pytest.raises(ScriptAborted):
        SANDBOX.run(script.encode(), [], [], call, 2, 1)
    assert evaluate("return redis.call('echo', 'next')") == b"next"


def test_checking_a_script_does_not_run_it() -> None:
    assert SANDBOX.check(b"#!lua\nerror('fails')") is None
    reply = SANDBOX.check(b"#!lua\nx =")
    assert reply == b"-ERR Error compiling script (new function): user_script:2: unexpected symbol near '<eof>'\r\n"
