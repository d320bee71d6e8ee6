"""Refuses the options that Redis has added since version 7.2, so that the error and `status` give the reason."""

from __future__ import annotations

from vaultdb.api.resp.replies import SYNTAX, Refusal, Unsupported

_REMEDIES = {
    "set": dict.fromkeys((b"IFEQ", b"IFNE", b"IFDEQ", b"IFDNE"), "compare the value in a script, or use WATCH"),
    "bitop": dict.fromkeys((b"DIFF", b"DIFF1", b"ANDOR", b"ONE"), "combine AND, OR, XOR and NOT"),
    "hscan": {b"NOVALUES": "leave it out, or use HKEYS"},
    "xtrim": {
        b"KEEPREF": "leave it out, because it is the default",
        **dict.fromkeys((b"DELREF", b"ACKED"), "use XPENDING and XACK, and trim with MINID"),
    },
    "xreadgroup": {b"CLAIM": "use XAUTOCLAIM"},
}


def refuse_newer_option(command: str, option: bytes) -> None:
    """Raise Unsupported if `option`, in upper case, is such an option of `command`. XADD has those of XTRIM."""
    if remedy := _REMEDIES[command].get(option):
        reason = f"VaultDB does not have the option {option.decode()}; {remedy}"
        raise Unsupported(f"{SYNTAX} ({reason})", Refusal("", reason))
