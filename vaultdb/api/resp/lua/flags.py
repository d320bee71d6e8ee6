"""Parses the shebang line in which a script declares flags: `#!lua flags=no-writes,allow-stale`.

Only `no-writes` restricts a script here. `allow-oom`, `allow-stale` and `allow-cross-slot-keys` lift restrictions that
VaultDB does not have, and `no-cluster` forbids Redis Cluster, which VaultDB is not.
"""

from __future__ import annotations

from vaultdb.api.resp.parser import RespProtocolError, split_inline
from vaultdb.api.resp.replies import CommandError

_NO_WRITES = b"no-writes"
_FLAGS = (_NO_WRITES, b"allow-oom", b"allow-stale", b"no-cluster", b"allow-cross-slot-keys")


def is_read_only(source: bytes, *, by_command: bool = False) -> bool:
    """Whether the script may not write. `by_command` is true for EVAL_RO and EVALSHA_RO. Raises CommandError, with the
    error of Valkey, if the first line is invalid or contradicts the command.
    """
    if not source.startswith(b"#!"):
        return by_command
    no_writes = _NO_WRITES in _parse_flags(source)
    if by_command and not no_writes:
        raise CommandError("ERR Can not execute a script with write flag using *_ro command.")
    return no_writes


def _parse_flags(source: bytes) -> list[bytes]:
    end = source.find(b"\n")
    if end < 0:
        raise CommandError("ERR Invalid script shebang")
    try:
        engine, *options = split_inline(source[:end])
    except RespProtocolError as error:
        raise CommandError("ERR Invalid engine in script shebang") from error
    flags = []
    for option in options:
        if not option.startswith(b"flags="):
            raise CommandError(f"ERR Unknown lua shebang option: {option.decode(errors='replace')}")
        names = option.removeprefix(b"flags=")
        flags += names.split(b",") if names else []
    for flag in flags:
        if flag not in _FLAGS:
            raise CommandError(f"ERR Unexpected flag in script shebang: {flag.decode(errors='replace')}")
    if engine.lower() != b"#!lua":
        raise CommandError(f"ERR Could not find scripting engine '{engine[2:].decode(errors='replace')}'")
    return flags
