"""Generates Lua source code that calls the functions which scripts can reach, with valid and invalid arguments."""

from __future__ import annotations

import itertools
import json
import math
import struct
from collections.abc import Callable
from random import Random
from typing import Any

import msgpack

from vaultdb.api.resp.lua.sandbox import LuaSandbox
from vaultdb.api.resp.replies import Reply, error

LIST_FUNCTIONS = """
local names = {}
local function walk(prefix, library)
    for name, value in pairs(library) do
        if type(value) == 'function' then names[#names + 1] = prefix .. name end
        if type(value) == 'table' and value ~= _G then walk(prefix .. name .. '.', value) end
    end
end
walk('', _G)
return names
"""


def run(sandbox: LuaSandbox, script: str, *arguments: bytes, protocol: int = 2) -> bytes:
    """Return the encoded reply. The only command that the script can use is ECHO."""

    def call(words: list[bytes]) -> Reply:
        if words[0] != b"echo":
            return error("ERR Unknown command called from script")
        return words[1] if len(words) == 2 else error("ERR Wrong number of args calling command from script")

    return bytes(
        sandbox.run(script.encode(), [], arguments, call, protocol, 1, lambda words: words[0] == b"echo" or None)
    )


def literal(value: bytes | float) -> str:
    if isinstance(value, bytes):
        return "'" + "".join(chr(c) if 32 <= c < 127 and c not in b"'\\" else f"\\{c:03}" for c in value) + "'"
    return repr(value) if math.isfinite(value) else f"tonumber('{value}')"


_EDGES = [0, 0.5, 1.5, 2.5, 0.1, 100.1, 1 / 3, 1e-7, 1e-5, 1e14, 1e15, 1e17, 1e19, 1e22, 1e300, 1e-40, 5e-324, 3.5e38]
_EDGES += [
    math.inf,
    math.nan,
    *(2**bits - less for bits in (5, 7, 8, 15, 16, 24, 31, 32, 53, 63, 64) for less in (0, 1)),
]
_PIECES = [
    b"a",
    b"bc",
    b"Z",
    b" ",
    b"-",
    b"7",
    b'"',
    b"\\",
    b"/",
    b"\r\n",
    b"\t",
    b"\0",
    b"\x7f",
    b"\xff",
    "é😀".encode(),
]
_JSON_PIECES = [
    *b'{ } [ ] , : " \\ \\u \\ud83d \\udc00 \\u0000 0 - + . e 0x1F inf NaN -Infinity nul true 01 1e999'.split()
]
_JSON_PIECES += [b" ", b"\0", b"\n"]
_PATTERNS = [b"%a+", b"(%d)", b".-", b"[^a]", b"()", b"%", b"(", b"^a", b"%s*$", b'%b""', b"%1", b"%5.2f", b"%q", b"%d"]
_FIELDS = [*"bBhHlLTiIfdsxc<>! ", "i1", "i2", "i3", "I3", "i6", "I7", "i8", "I8", "I16", "c0", "c3", "!2", "!4"]
_BAD_FIELDS = ["y", "=", "!3", "i33", "7", "c99999999999", "I0"]
_LARGE = [1e19, -1e22, 2.5e30, 1.25e300, 2.0**63]
_EXTENSIONS = [bytes.fromhex("d6ff00000007"), bytes.fromhex("d40501"), bytes.fromhex("91d7ff0000000000000001"), b"\xc1"]


class Calls:
    """A random generator whose methods return Lua expressions, or comma-separated lists of them."""

    def __init__(self, seed: int | str) -> None:
        self._random = Random(seed)

    def _one_of(self, *choices: str | Callable[[], str]) -> str:
        choice = self._random.choice(choices)
        return choice if isinstance(choice, str) else choice()

    def _some(self, make: Callable[[], str], most: int = 4, least: int = 0) -> str:
        return ", ".join(make() for _ in range(self._random.randint(least, most)))

    def _number(self) -> float:
        random = self._random
        choices = [
            random.choice(_EDGES),
            random.randrange(40),
            random.getrandbits(random.randint(1, 64)),
            round(random.uniform(0, 1_000), random.randint(1, 4)),
            random.random() * 10.0 ** random.randint(-45, 40),
        ]
        return random.choice(choices) * random.choice([1, 1, -1])

    def _bytes(self) -> bytes:
        return b"".join(self._random.choices(_PIECES, k=self._random.choice([0, 1, 2, 3, 5, 20, 150])))

    def number(self) -> str:
        return literal(self._number())

    def small(self) -> str:
        return str(self._random.randint(-2, 16))

    def string(self) -> str:
        return literal(self._bytes())

    def pattern(self) -> str:
        return literal(b"".join(self._random.choices(_PATTERNS, k=self._random.randint(1, 2))))

    def scalar(self, number: Callable[[], str]) -> str:
        others = ["nil", "true", "false", "cjson.null", "'12'", "' 0x1f '", "function(...) return ... end"]
        return self._one_of(number, number, self.string, self.string, self._random.choice(others))

    def value(self, depth: int = 0) -> str:
        return self.table(depth) if depth < 3 and self._random.random() < 0.4 else self.scalar(self.number)

    def table(self, depth: int = 0) -> str:
        """Return a table constructor. It has at most one named field, because the order of keys is unspecified."""
        kind = self._random.randrange(4)
        if kind == 0:
            key = self._one_of(self.string, self.small, "0.5", "true", "30", *(f"'{name}'" for name in ("ok", "err")))
            return f"{{[{key}] = {self.value(depth + 1)}}}"
        return "{" + self._some(lambda: self.value(depth + 1), 18 if kind == 1 and depth == 2 else 4) + "}"

    def reply(self) -> str:
        """A value for a script to return."""
        return self._one_of(
            self.value,
            lambda: f"{{double = {self._one_of(self._short_number, self.string)}}}",
            lambda: f"{{big_number = {literal(b'%d' % self._random.getrandbits(90))}}}",
            lambda: f"{{verbatim_string = {{format = 'txt', string = {self.value()}}}}}",
            lambda: f"{{map = {{[{self.string()}] = {self.reply()}}}}}",
            lambda: f"{{set = {{[{self.small()}] = {self.value()}}}}}",
            lambda: "{" + self._some(self.reply, 2) + "}",
        )

    def _short_number(self) -> str:
        """Return a number with at most 12 digits, either below 2^62 or from a fixed list. For other numbers, Valkey
        does not always print the shortest representation.
        """
        number = float(f"{self._number():.12g}")
        return literal(number if abs(number) < 2**62 or not math.isfinite(number) else self._random.choice(_LARGE))

    def _document(self, depth: int = 0) -> Any:
        kind = self._random.randrange(6 if depth < 3 else 4)
        if kind < 4:
            number = self._number()
            text = self._bytes().decode(errors="replace")
            return [number if abs(number) < 2**63 else float(number), text, None, number > 0][kind]
        items = [self._document(depth + 1) for _ in range(self._random.choice([0, 1, 2, 3, 17 if depth == 2 else 4]))]
        return items if kind == 4 else {self._bytes().decode(errors="replace"): item for item in items}

    def json(self) -> str:
        random = self._random
        text = json.dumps(
            self._document(), ensure_ascii=random.random() < 0.5, indent=random.choice([None, 1])
        ).encode()
        for _ in range(random.choice([0, 0, 1, 2])):
            at = random.randint(0, len(text))
            text = text[:at] + random.choice(_JSON_PIECES) + text[at + random.choice([0, 1, len(text)]) :]
        return literal(text)

    def msgpack(self, *before_offset: str) -> str:
        """Return arguments for unpacking: the data, `before_offset`, and an offset that is nil, at the start of a
        value, or outside the data.
        """
        random = self._random
        packer = msgpack.Packer(use_single_float=random.random() < 0.3)
        parts = []
        for _ in range(random.randint(0, 3)):
            try:
                parts.append(random.choice(_EXTENSIONS) if random.random() < 0.1 else packer.pack(self._document()))
            except OverflowError:  # The number is too large for single precision.
                parts.append(b"\xca" + struct.pack(">f", math.inf))
        data = b"".join(parts)
        offset = random.choice([-1, len(data) + 1, *itertools.accumulate(map(len, parts), initial=0)])
        data = data[: random.randint(0, len(data))] if random.random() < 0.2 else data
        return ", ".join([literal(data), *before_offset, random.choice(["nil", str(offset)])])

    def _fields(self) -> list[str]:
        fields = self._random.choices(_FIELDS, k=self._random.randint(0, 5))
        return [*fields, self._random.choice(_BAD_FIELDS)] if self._random.random() < 0.1 else fields

    def _record(self) -> str:
        fields = self._fields()
        values = [self.string() if field[0] in "sc" else self.number() for field in fields if field[0] not in "x<>! "]
        return ", ".join([repr("".join(fields)), *values[: self._random.choice([9, 9, 9, 1])]])

    def _packed_record(self) -> str:
        data = bytes(self._random.choice([0, 1, 2, 127, 128, 255, self._random.randrange(256)]) for _ in range(30))
        fields = self._fields()
        offset = self._one_of("nil", self.small) if set(fields).isdisjoint(_BAD_FIELDS) else "nil"  # One fault at most.
        return f"{''.join(fields)!r}, {literal(data)}, {offset}"

    def _setting(self) -> str:
        return self._one_of("true", "false", "'on'", "'off'", "'null'", self.small, self.small, "nil")

    def settings(self) -> str:
        """Statements that change some of cjson's settings."""
        random = self._random
        calls = [
            f"decode_invalid_numbers({self._one_of('true', 'false')})",
            f"encode_invalid_numbers({self._one_of('true', 'false', repr('null'))})",
            f"decode_max_depth({random.randint(1, 3)})",
            f"encode_max_depth({random.randint(1, 3)})",
            f"encode_number_precision({random.randint(1, 14)})",
            f"encode_keep_buffer({self._one_of('true', 'false')})",
            f"encode_sparse_array({self._one_of('true', 'false')}, {random.randint(0, 3)}, {random.randint(0, 12)})",
        ]
        return " ".join(f"cjson.{call}" for call in random.sample(calls, random.randint(0, 3)))

    def arguments(self, function: str) -> str:
        """Return arguments for the function, usually of the types that it expects. Unlisted functions get arbitrary
        ones.
        """
        library, _, name = function.replace("redis.", "server.").rpartition(".")

        def anything() -> str:
            return self._some(lambda: self._one_of(lambda: self.scalar(self.small), lambda: self.table(2)), 3)

        def command() -> str:
            return f"'echo', {self._one_of(self._short_number, self._short_number, self.string, anything) or 'nil'}"

        def then(*parts: str | Callable[[], str]) -> Callable[[], str]:
            return lambda: ", ".join(map(self._one_of, parts[: self._random.randint(1, len(parts) + 1)]))

        function_body = "function(a) return cjson.decode(a or '[') end"
        expected: dict[str, Callable[[], str]] = {
            "bit": lambda: self._some(self.number, 3, 1),
            "bit.tohex": then(self.number, lambda: str(self._random.randint(-10, 10))),
            "cjson": lambda: self._some(self._setting, 3 if name == "encode_sparse_array" else 1),
            "cjson.encode": self.value,
            "cjson.decode": self.json,
            "cmsgpack": self.msgpack,
            "cmsgpack.unpack_limit": lambda: self.msgpack(str(self._random.randint(-1, 3))),
            "cmsgpack.pack": lambda: self._some(self.value, 3),
            "coroutine": then(function_body),
            "math": lambda: self._some(self.number, 2, 1),
            "math.random": lambda: self._some(lambda: str(self._random.randint(-9, 10**9)), 2),
            "server": then(self.string),
            "server.call": command,
            "server.pcall": command,
            "server.acl_check_cmd": command,
            "server.log": then(self.small, self.string, self.number),
            "server.setresp": then(lambda: str(self._random.randint(1, 4))),
            "string": then(self.string, lambda: self._one_of(self.pattern, self.small), self.small),
            "string.format": then(self.pattern, self.number, self.string),
            "struct.pack": self._record,
            "struct.unpack": self._packed_record,
            "struct.size": lambda: repr("".join(self._fields())),
            "table": then(lambda: "{" + self._some(self.small, 6) + "}", self.small, self.small),
            ".collectgarbage": then(lambda: self._one_of("'collect'", "'restart'", "'other'")),
            ".loadstring": then(lambda: self._one_of("'return 1'", "'x ='"), self.string),
            ".load": lambda: f"string.gmatch({self._one_of(repr('return 1'), self.string)}, '..?')",
            ".pcall": then(function_body, self.json),
            ".unpack": then(self.table, *[lambda: self._one_of(self.small, "nil", "-2^31", "2^31 - 2")] * 2),
            ".xpcall": lambda: f"{function_body}, {self._one_of(function_body, 'tostring', 'nil')}",
        }
        make = expected.get(f"{library}.{name}") or expected.get(library) or anything
        if function in ("load", "pcall", "xpcall"):  # Their messages for invalid arguments differ from Valkey's.
            return make()
        return self._one_of(make, make, make, anything)
