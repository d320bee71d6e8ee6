"""Generated scripts get the same replies here as from a real Valkey 9. vaultdb/api/resp/lua/sandbox.py lists the
exceptions.
"""

from __future__ import annotations

import re
import socket
from collections.abc import Iterable, Iterator

import pytest

from tests.api.resp.lua.generated_calls import LIST_FUNCTIONS, Calls, run
from tests.api.resp.wire import encoded, replies_of
from tests.processes import PATIENCE_S
from vaultdb.api.resp.lua.sandbox import LuaSandbox
from vaultdb.api.resp.session import REDIS_VERSION

pytestmark = pytest.mark.system

SIZES = [pytest.param(1, id="quick"), pytest.param(25, id="long", marks=pytest.mark.long)]

MISSING = {"string.dump", "__redis__err__handler", "__server__err__handler"}
NOT_COMPARED = {
    *("gcinfo", "os.clock"),  # Their results vary.
    *("redis.set_repl", "server.set_repl"),  # Only REPL_ALL is supported.
    *("coroutine.running", "coroutine.yield"),  # A script runs in a coroutine, which these two can detect.
    "getmetatable",  # The metatable of strings is hidden.
}
OWN_LIBRARIES = ("bit", "cjson", "cmsgpack", "struct", "server")

# Prints values exactly, because converting them to a reply loses information. Valkey keeps cjson's settings for later
# scripts, so each script uses a new instance.
PREAMBLE = """local cjson = cjson.new() math.randomseed(7) local function show(value)
    if type(value) == 'number' then return string.format('%.17g', value) end
    if type(value) == 'string' then return '"' .. value .. '"' end
    if type(value) ~= 'table' then return type(value) == 'boolean' and tostring(value) or type(value) end
    local items = {}
    for key, item in pairs(value) do
        if key ~= 'ignore_error_stats_update' then items[#items + 1] = show(key) .. '=' .. show(item) end
    end
    table.sort(items)
    return '{' .. table.concat(items, ', ') .. '}'
end local function all(...) return select('#', ...) .. show({...}) end
"""
FORMS = [
    "local function f()\nreturn {function}({arguments})\nend return all(f())",
    "\n\nreturn all({function}({arguments}))",
    "local alias = {function} return all(pcall(alias, {arguments})), all(pcall(alias, {arguments}))",
    "local f = {function} return all(coroutine.resume(coroutine.create(function()\nreturn f({arguments}) end)))",
]


class Valkey:
    """A connection that returns replies as bytes, so that their types are compared too."""

    _END = b"the end of the reply"

    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=PATIENCE_S)

    def ask(self, *request: str | int) -> bytes:
        self.socket.sendall(encoded(*request) + encoded("ECHO", self._END))
        end, received = b"$%d\r\n%b\r\n" % (len(self._END), self._END), b""
        while not received.endswith(end):
            data = self.socket.recv(65_536)
            assert data, f"Valkey closed the connection after {request}"
            received += data
        return received.removesuffix(end)


@pytest.fixture(scope="module")
def valkey(valkey_port: int) -> Iterator[Valkey]:
    connection = Valkey(valkey_port)
    with connection.socket:
        yield connection


def _normalized(reply: bytes) -> bytes:
    """Remove addresses, and the SHA-1 in errors, which Valkey 9.1 omits.

    `coroutine.resume` is wrapped in a Lua function to notice a lack of memory. If it refuses its argument, it therefore
    cannot always tell the caller's line or the name by which it was called.
    """
    if b"(coroutine expected)" in reply:
        return b"error" if reply.startswith(b"-") else b"caught error"
    if b": 0x" in reply:
        reply = re.sub(rb"^\$\d+|(?<=: 0x)[0-9a-f]+", b"", reply)
    return re.sub(rb" script: [0-9a-f]{40}, on ", b" script: on ", reply)


def _compare(valkey: Valkey, scripts: Iterable[str], protocol: int = 2) -> None:
    sandbox, differences = LuaSandbox(REDIS_VERSION), []
    valkey.ask("HELLO", protocol)
    for script in scripts:
        ours, theirs = run(sandbox, script, protocol=protocol), valkey.ask("EVAL", script, 0)
        if _normalized(ours) != _normalized(theirs):
            differences.append(f"{script.removeprefix(PREAMBLE)!r}\n    here   {ours!r}\n    Valkey {theirs!r}")
    assert not differences, f"{len(differences)} differences:\n" + "\n".join(sorted(differences, key=len)[:40])


def _functions(valkey: Valkey) -> set[str]:
    return {name.decode() for name in replies_of(valkey.ask("EVAL", LIST_FUNCTIONS, 0))[0]}


def test_scripts_have_the_functions_of_valkey(valkey: Valkey) -> None:
    ours = {name.decode() for name in replies_of(run(LuaSandbox(REDIS_VERSION), LIST_FUNCTIONS))[0]}
    assert ours == _functions(valkey) - MISSING


@pytest.mark.parametrize("library", [*OWN_LIBRARIES, "others"])
@pytest.mark.parametrize("size", SIZES)
def test_every_function_behaves_as_in_valkey(valkey: Valkey, size: int, library: str) -> None:
    def scripts() -> Iterator[str]:
        for function in sorted(_functions(valkey) - MISSING - NOT_COMPARED):
            prefix = function.partition(".")[0]
            if library != (prefix if prefix in OWN_LIBRARIES else "others"):
                continue
            calls = Calls(function)
            for number in range(size * (4 if library == "others" else 40)):
                call = FORMS[number % len(FORMS)].format(function=function, arguments=calls.arguments(function))
                settings = calls.settings() if function.startswith("cjson.") else ""
                yield f"{PREAMBLE}{settings} {call.replace('(alias, )', '(alias)')}"

    _compare(valkey, scripts())


@pytest.mark.parametrize("protocol", [2, 3])
@pytest.mark.parametrize("size", SIZES)
def test_results_are_converted_as_in_valkey(valkey: Valkey, size: int, protocol: int) -> None:
    calls = Calls(protocol)
    _compare(valkey, (f"redis.setresp({2 + n % 2}) return {calls.reply()}" for n in range(size * 300)), protocol)
