"""The first line of a script that declares flags: `#!lua flags=no-writes,allow-stale`. Pure.

Only `no-writes` restricts a script here. `allow-oom`, `allow-stale` and `allow-cross-slot-keys` lift restrictions that
VaultDB does not have, and `no-cluster` forbids Redis Cluster, which it is not.
"""

from __future__ import annotations

from vaultdb.api.resp.replies import Refusal
from vaultdb.api.resp.requests import ProtocolFault, words_of

_NO_WRITES = b"no-writes"
_FLAGS = (_NO_WRITES, b"allow-oom", b"allow-stale", b"no-cluster", b"allow-cross-slot-keys")


def is_read_only(text: bytes, *, by_command: bool = False) -> bool:
    """Whether the script may not write. `by_command` is true for EVAL_RO and EVALSHA_RO. Raises Refusal, with the
    error of Valkey, if the first line is invalid or contradicts the command.
    """
    if not text.startswith(b"#!"):
        return by_command
    no_writes = _NO_WRITES in _flags_of(text)
    if by_command and not no_writes:
        raise Refusal("ERR Can not execute a script with write flag using *_ro command.")
    return no_writes


def _flags_of(text: bytes) -> list[bytes]:
    end = text.find(b"\n")
    if end < 0:
        raise Refusal("ERR Invalid script shebang")
    try:
        engine, *options = words_of(text[:end])
    except ProtocolFault as fault:
        raise Refusal("ERR Invalid engine in script shebang") from fault
    flags = []
    for option in options:
        if not option.startswith(b"flags="):
            raise Refusal(f"ERR Unknown lua shebang option: {option.decode(errors='replace')}")
        names = option.removeprefix(b"flags=")
        flags += names.split(b",") if names else []
    for flag in flags:
        if flag not in _FLAGS:
            raise Refusal(f"ERR Unexpected flag in script shebang: {flag.decode(errors='replace')}")
    if engine.lower() != b"#!lua":
        raise Refusal(f"ERR Could not find scripting engine '{engine[2:].decode(errors='replace')}'")
    return flags
