"""The header of every stored page and root: a 4-byte big-endian count, and the names of the pages that it refers to.

It suffices to copy or free a tree, so the state machine never decodes the rest.
"""

from __future__ import annotations

import re
from typing import Final

NAME_BYTES: Final = 12
_COUNT_BYTES: Final = 4
_NAME: Final = re.compile(rb".{1,%d}" % NAME_BYTES, re.DOTALL)


def pack_page(children: list[bytes], body: bytes) -> bytes:
    return b"".join([len(children).to_bytes(_COUNT_BYTES), *children, body])


def unpack_page(page: bytes) -> tuple[list[bytes], bytes]:
    """Return the names of the children, and the body."""
    end = min(len(page), _COUNT_BYTES + NAME_BYTES * int.from_bytes(page[:_COUNT_BYTES]))
    return _NAME.findall(page, _COUNT_BYTES, end), page[end:]
