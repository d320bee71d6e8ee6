"""The Lua state that scripts run in.

lupa's wheels contain Lua 5.1.5, the version that Redis and Valkey use. prelude.lua decides what a script can reach, and
withholds bytecode, `debug`, the environments of other functions, and Python objects. The libraries are written in Lua,
in the other `.lua` files, so a script's data reaches Python only as the arguments of a command or as the result.

Scripts can use `server` (or `redis`), `cjson`, `cmsgpack`, `struct`, `bit` and `os.clock`. The tests compare the
sandbox with Valkey 9.1, which `make tools` installs. These differences remain:

- Changes to cjson's settings, to library tables and to `_G` (with `rawset`) last only until the script ends.
- `server.set_repl` accepts only `REPL_ALL`.
- `SERVER_NAME` is `vaultdb`, `REDIS_VERSION` is `7.0.0`, and `VALKEY_VERSION` is `9.0.0`.
- `cmsgpack.unpack` accepts the `bin` type, and rounds integers of 2^63 or more instead of wrapping them.
- Numeric arguments are converted to the shortest exact representation, and `{double = -0}` loses its sign.
- Error messages include the script's SHA-1. `pcall`, `xpcall` and `load` use different messages for invalid arguments.
- `string.dump` is nil, `getmetatable("")` is false, and `coroutine.running()` returns a thread even at the top level.
- The libraries are slower, and the iteration order of tables (which Lua leaves unspecified) differs.
- A script that fails to compile is not stored.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, NoReturn

from lupa import lua51

from vaultdb import limits
from vaultdb.api.resp.lua.conversion import format_number, from_reply, one_line, to_lua, to_reply
from vaultdb.api.resp.replies import CommandError, EncodedReply, LimitExceeded, Reply, encode
from vaultdb.runtime.logs import logger

_SOURCES = {file.stem.encode(): file.read_bytes() for file in Path(__file__).parent.glob("*.lua")}
_PRELUDE = _SOURCES.pop(b"prelude")
_NO_MEMORY = b"not enough memory"
_MEMORY_ERROR = f"ERR the script exceeded its memory limit ({limits.SCRIPT_MEMORY_BYTES_MAX} bytes)"
_INTERNAL_ERROR = "ERR internal error; the script changed nothing; see the node's log for details"


class ScriptAborted(Exception):
    """Raised by a script's command to abort the script, whose changes are then discarded."""


ExecuteCommand = Callable[[list[bytes]], Reply]
"""Executes a script's command. An error is returned as an EncodedReply that begins with "-"."""

IsPermitted = Callable[[list[bytes]], bool | None]
"""Whether the client may execute a command, or None if the command is unknown. May raise CommandError."""


def _refuse_attribute(_object: object, _name: object, _is_setting: bool) -> NoReturn:
    raise AttributeError("scripts cannot access Python objects")


def _command_words(arguments: Sequence[Any]) -> list[bytes]:
    """Return the arguments of `server.call` as a command. Raises CommandError."""
    if not arguments:
        raise CommandError("ERR Please specify at least one argument for this call")
    words = list(arguments)
    for position, word in enumerate(words):
        if type(word) is not bytes:
            if type(word) not in (int, float):
                raise CommandError("ERR Command arguments must be strings or integers")
            words[position] = format_number(word)
    return words


class LuaSandbox:
    """Runs scripts one after another."""

    def __init__(self, version: str) -> None:
        """`version` is the Redis version that scripts see."""
        self._version = version
        self._functions: dict[bytes, Callable[..., object]] = {
            b"call": self._call,
            b"acl_check_cmd": self._check_permission,
            b"sha1hex": lambda text: hashlib.sha1(text).hexdigest().encode(),
            b"log": self._log,
            b"setresp": self._set_protocol,
        }
        self._create_state()

    def _create_state(self) -> None:
        self._lua = lua51.LuaRuntime(
            encoding=None,
            register_eval=False,
            register_builtins=False,
            attribute_filter=_refuse_attribute,
            unpack_returned_tuples=True,
            max_memory=limits.SCRIPT_MEMORY_BYTES_MAX,
        )
        major, minor, patch = map(int, self._version.split("."))
        self._result, *constants = self._to_lua([], self._version.encode(), major << 16 | minor << 8 | patch, _SOURCES)
        functions = self._lua.execute(_PRELUDE, self._host, self._result, *constants, name="=prelude")
        self._compile, self._run, self._is_reusable = functions

    def _to_lua(self, *values: object) -> list[Any]:
        return [to_lua(self._lua, value) for value in values]

    def _prepare(self) -> None:
        if not self._is_reusable():
            self._create_state()

    def check(self, text: bytes) -> EncodedReply | None:
        """Compile a script without running it. Return the error reply if it does not compile."""
        try:
            self._prepare()
            outcome = self._compile(*self._to_lua(text))
        except lua51.LuaMemoryError:
            return self._error(_NO_MEMORY)
        return self._error(outcome[1]) if isinstance(outcome, tuple) else None

    def run(
        self,
        text: bytes,
        keys: Sequence[bytes],
        arguments: Sequence[bytes],
        call: ExecuteCommand,
        protocol: int,
        seed: int,
        is_permitted: IsPermitted = lambda _: True,
    ) -> EncodedReply:
        """Run a script and return the reply, in the client's `protocol`. `seed` determines its random numbers.

        Raises ScriptAborted, LimitExceeded if the script runs out of memory, or CommandError after an internal error.
        """
        self._execute, self._is_permitted, self._script_protocol = call, is_permitted, 2
        self._aborted_by: type[Exception] | None = None
        try:
            self._prepare()
            is_ok, value, *position = self._run(*self._to_lua(text, list(keys), list(arguments), seed))
            if self._aborted_by is MemoryError:
                return self._error(_NO_MEMORY)
            if self._aborted_by is not None:
                raise ScriptAborted if self._aborted_by is ScriptAborted else CommandError(_INTERNAL_ERROR)
            if is_ok:
                return EncodedReply(encode(to_reply(value, protocol, self._script_protocol), protocol))
        except lua51.LuaMemoryError:
            return self._error(_NO_MEMORY)
        if not position:
            return self._error(value)
        return self._error(value, f" script: {hashlib.sha1(text).hexdigest()}, on ".encode(), position[0], b".")

    def _error(self, message: bytes, *suffixes: bytes) -> EncodedReply:
        if message.endswith(_NO_MEMORY):
            self._create_state()
            raise LimitExceeded(_MEMORY_ERROR)
        return EncodedReply(b"-%b\r\n" % b"".join(map(one_line, (message, *suffixes))))

    def _host(self, name: bytes, *arguments: Any) -> bool | None:
        """Call the Python function `name` on behalf of the Lua library server.lua. Return True on success, False on an
        error, and None if the script must abort. This never raises, because an exception would expose a Python object
        to the script.
        """
        if self._aborted_by is not None:
            return None
        try:
            try:
                is_ok, value = True, self._functions[name](*arguments)
            except CommandError as refusal:
                is_ok, value = False, str(refusal).encode(errors="replace")
            self._store(value)
            if self._lua.get_memory_used() <= limits.SCRIPT_MEMORY_BYTES_MAX:
                return is_ok
            self._aborted_by = MemoryError
        except ScriptAborted:
            self._aborted_by = ScriptAborted
        except MemoryError:
            self._aborted_by = MemoryError
        except Exception as error:  # noqa: BLE001  the command may have been executed in part
            self._aborted_by = Exception
            logger("scripts").error("script library function failed", function=name.decode(), exc_info=error)
        return None

    def _store(self, value: object) -> None:
        """Hand a value to server.lua. lupa deadlocks if the memory limit is reached while it converts a value, so the
        limit is lifted meanwhile.
        """
        lua = self._lua
        lua.set_max_memory(0)
        try:
            self._result[1] = to_lua(lua, value)
        finally:
            lua.set_max_memory(limits.SCRIPT_MEMORY_BYTES_MAX)

    def _call(self, *arguments: Any) -> object:
        reply = self._execute(_command_words(arguments))
        if type(reply) in (bytes, int):
            return reply
        if isinstance(reply, EncodedReply) and reply.startswith(b"-"):
            raise CommandError(reply[1:-2].decode(errors="replace"))
        return from_reply(reply, self._script_protocol)

    def _check_permission(self, *arguments: Any) -> bool:
        is_permitted = self._is_permitted(_command_words(arguments))
        if is_permitted is None:
            raise CommandError("ERR Invalid command passed to server.acl_check_cmd()")
        return is_permitted

    def _set_protocol(self, protocol: int) -> None:
        self._script_protocol = protocol

    def _log(self, level: int, text: bytes) -> None:
        log = logger("scripts")
        write = (log.debug, log.debug, log.info, log.warning)[level]
        write("message from a script", text=text[: limits.KIB].decode(errors="replace"))
