"""Compares a command's actual output with the output shown in the documentation.

Whitespace is ignored, and `…` matches anything. Random ids may differ from run to run. In the output of a `vaultdb`
command, times, paths and other numbers may differ too, but those in an HTTP response must match exactly.
"""

from __future__ import annotations

import json
import re

_RANDOM_ID = r"(?<!\w)[0-9a-f]{12,}(?!\w)"
"""Matches a random id. Lease ids have 16 hex digits, minus any leading zeros."""
_PATH = r"/(?:srv|var/lib)/vaultdb|/backups"
_HASH = r"(?<!\w)[0-9a-f]{4}(?=…)"
_NUMBER = r"\d[\d,.:TZ-]*(?: [KM]iB)?"
_IN_DOUBT = r"It is not known whether the last [^.]* committed\.|All entries were committed\."
"""Either message may be correct for the end of a log."""
_HEADERS = re.compile(r"HTTP/[\d.]+ ")


def match_random_ids(documented: str, output: str) -> dict[str, str]:
    """Map each random id in the documented output to the corresponding id in the actual output."""
    return dict(zip(re.findall(_RANDOM_ID, documented), re.findall(_RANDOM_ID, output), strict=False))


def is_shown(documented: str, output: str, *, exactly: bool) -> bool:
    if _HEADERS.match(documented):
        headers, _, documented = documented.partition("\n\n")
        there, _, output = output.replace("\r\n", "\n").partition("\n\n")
        if not {line.lower() for line in headers.splitlines()} <= {line.lower() for line in there.splitlines()}:
            return False
    free = [_RANDOM_ID, "…"] if exactly else [_RANDOM_ID, _HASH, "…", _IN_DOUBT, _PATH, _NUMBER]
    parts = re.split(f"({'|'.join(free)})", documented)
    pattern = "".join(".*" if number % 2 else re.escape("".join(part.split())) for number, part in enumerate(parts))
    return re.fullmatch(pattern, "".join(output.split())) is not None


def begins_with(comment: str, output: str) -> bool:
    """Return whether the JSON at the start of `comment` equals `output`."""
    documented, _ = json.JSONDecoder().raw_decode(comment)
    return bool(documented == json.loads(output))
