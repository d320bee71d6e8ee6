"""The Lua state that scripts run in, and the way of values between it and Redis' protocol.

prelude.lua decides what a script can reach. lupa's wheels contain Lua 5.1.5, the version of Redis. Its known holes are
closed there: bytecode, `debug`, the environments of other functions, and Python objects.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Sequence
from importlib.resources import files
from typing import Any

from lupa import lua51

from vaultdb import limits
from vaultdb.api.resp.replies import Raw, Reply, encode, error
from vaultdb.api.scripts.libraries import Libraries
from vaultdb.api.scripts.tables import ScriptFault, kind_of, text_of
from vaultdb.logs import logger

_PRELUDE = files(__package__).joinpath("prelude.lua").read_bytes()
_ARGUMENTS = "ERR Lua redis lib command arguments must be strings or integers"
_NO_ARGUMENTS = "ERR Please specify at least one argument for this redis lib call"
_DEPTH_MAX = 100
_NO_MEMORY = b"not enough memory"
_MEMORY = Raw(b"-ERR the script needs more memory than it may have (%d bytes)\r\n" % limits.SCRIPT_MEMORY_BYTES_MAX)


class NotNow(Exception):
    """Raised by a command that the script gave: the script must be aborted, and run again when something is known."""


Call = Callable[[list[bytes]], Reply]
"""Carries out a command of a script. Returns an error as a Raw that begins with "-"."""


class Sandbox:
    """Runs scripts one after another."""

    def __init__(self, version: str) -> None:
        """`version`: that of Redis which scripts see."""
        self._version = version
        self._begin()

    def _begin(self) -> None:
        self._lua = lua51.LuaRuntime(
            encoding=None,
            register_eval=False,
            register_builtins=False,
            unpack_returned_tuples=True,
            max_memory=limits.SCRIPT_MEMORY_BYTES_MAX,
        )
        major, minor, patch = map(int, self._version.split("."))
        number = major << 16 | minor << 8 | patch
        self._run, null = self._lua.execute(_PRELUDE, self._host, self._version.encode(), number)
        self._functions: dict[bytes, Callable[..., Any]] = {
            b"call": self._call,
            b"sha1hex": lambda text=b"": hashlib.sha1(text_of(text, "%.14g") or b"").hexdigest().encode(),
            b"log": self._log,
            b"setresp": self._set_protocol,
            **Libraries(self._lua, null).functions,
        }

    def run(
        self, text: bytes, keys: Sequence[bytes], arguments: Sequence[bytes], call: Call, protocol: int, seed: int
    ) -> Raw:
        """The answer to the client, which speaks this version of the protocol. `seed`: of its random numbers. Raises
        NotNow.
        """
        self._carry_out, self._protocol = call, 2
        try:
            outcome = self._run(text, self._lua.table_from(keys), self._lua.table_from(arguments), seed)
            if outcome is None:
                raise NotNow
            is_done, value, *place = outcome
            if not is_done and value.endswith(_NO_MEMORY):
                self._begin()  # what the script has left would take the room of the next one
                return _MEMORY
            if is_done:
                return Raw(encode(self._reply_of(value, protocol, 0), protocol))
        except lua51.LuaMemoryError:
            self._begin()
            return _MEMORY
        said = value.decode(errors="replace")
        if place:
            said += f" script: {hashlib.sha1(text).hexdigest()}, on {place[0].decode(errors='replace')}."
        return error(said)

    def _host(self, name: bytes, *arguments: Any) -> tuple[bool | None, Any]:
        """What the prelude calls. An exception would reach the script as a Python object, so there is none."""
        try:
            return True, self._functions[name](*arguments)
        except NotNow:
            return None, None
        except ScriptFault as fault:
            return False, str(fault).encode()
        except (TypeError, ValueError, OverflowError, AttributeError) as fault:  # of arguments that make no sense
            return False, f"bad argument to '{name.decode()}' ({fault})".encode()
        except lua51.LuaMemoryError:
            return False, b"ERR " + _NO_MEMORY
        except Exception as fault:  # noqa: BLE001  a script must not see it
            logger("scripts").error("a function for scripts failed", function=name.decode(), exc_info=fault)
            return False, b"ERR internal error; the log of this node has more about it"

    def _call(self, *arguments: Any) -> Any:
        if not arguments:
            raise ScriptFault(_NO_ARGUMENTS)
        words = []
        for argument in arguments:
            word = argument if type(argument) is bytes else text_of(argument, "%.17g")
            if word is None:
                raise ScriptFault(_ARGUMENTS)
            words.append(word)
        reply = self._carry_out(words)
        if type(reply) in (bytes, int):
            return reply
        if isinstance(reply, Raw) and reply.startswith(b"-"):
            raise ScriptFault(reply[1:-2].decode(errors="replace"))
        return self._lua_of(reply)

    def _set_protocol(self, protocol: Any) -> None:
        if protocol not in (2, 3):
            raise ScriptFault("RESP version must be 2 or 3.")
        self._protocol = protocol

    def _log(self, level: Any, *parts: Any) -> None:
        text = b" ".join(text_of(part, "%.14g") or b"" for part in parts)
        say = logger("scripts").warning if level == 3 else logger("scripts").info
        say("a script says", text=text[: limits.KIB].decode(errors="replace"))

    def _lua_of(self, reply: Reply) -> Any:
        """The answer to a command, as scripts get it."""
        if isinstance(reply, Raw):
            return self._lua.table_from({b"ok": reply[1:-2]})
        if reply is None:
            return None if self._protocol == 3 else False
        if isinstance(reply, dict):
            if self._protocol == 3:
                known = {self._lua_of(key): self._lua_of(value) for key, value in reply.items()}
                return self._lua.table_from({b"map": self._lua.table_from(known)})
            reply = [part for pair in reply.items() for part in pair]
        if isinstance(reply, list):
            return self._lua.table_from([self._lua_of(part) for part in reply])
        return reply

    def _reply_of(self, value: Any, protocol: int, depth: int) -> Reply:
        """What a script returned, as an answer."""
        kind = kind_of(value)
        if kind == "number":
            return int(value) if -(2**63) <= value < 2**63 else -(2**63)
        if kind == "boolean":
            return 1 if value else None
        if kind != "table":
            return value if kind == "string" else None
        if depth == _DEPTH_MAX:
            return error("ERR reached lua stack limit")
        members: Any = dict(value.items())  # value[…] would call metamethods, outside of the script's coroutine
        for field, mark in ((b"err", b"-"), (b"ok", b"+")):
            if type(text := members.get(field)) is bytes:
                return Raw(mark + text.translate(_LINE_ENDS) + b"\r\n")
        if kind_of(number := members.get(b"double")) == "number":
            text = b"%.17g" % number
            return Raw(b",%b\r\n" % text) if protocol == 3 else text
        if kind_of(pairs := members.get(b"map")) == "table":
            parts = [self._reply_of(part, protocol, depth + 1) for pair in pairs.items() for part in pair]
            encoded = encode(parts, protocol)
            return Raw(b"%%%d" % (len(parts) // 2) + encoded[encoded.index(b"\r") :]) if protocol == 3 else parts
        if kind_of(chosen := members.get(b"set")) == "table":
            parts = [self._reply_of(part, protocol, depth + 1) for part, _ in chosen.items()]
            return Raw(b"~" + encode(parts, protocol)[1:]) if protocol == 3 else parts
        if type(text := members.get(b"big_number")) is bytes:
            return Raw(b"(%b\r\n" % text.translate(_LINE_ENDS)) if protocol == 3 else text
        if kind_of(verbatim := members.get(b"verbatim_string")) == "table":
            fields = dict(verbatim.items())
            form, text = fields.get(b"format"), fields.get(b"string")
            if type(form) is type(text) is bytes:
                shown = b"%b:%b" % (form[:3].ljust(3), text)
                return Raw(b"=%d\r\n%b\r\n" % (len(shown), shown)) if protocol == 3 else text
        found: list[Reply] = []
        while (part := members.get(len(found) + 1)) is not None:
            found.append(self._reply_of(part, protocol, depth + 1))
        return found


_LINE_ENDS = bytes.maketrans(b"\r\n", b"  ")
