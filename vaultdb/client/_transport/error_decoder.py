"""Converts a node's error reply into an exception, for HTTP and the Redis protocol alike. This module does no I/O.

A rejection keeps the node's error code, even if this release has no class for it.
"""

from __future__ import annotations

import contextlib
import json
from collections.abc import Iterator, Mapping
from typing import Any

from vaultdb.client._transport.in_memory import UNDECIDED
from vaultdb.errors import Compacted, PreconditionFailed, Rejected, Unauthorized, Undecided, Unknown, VaultError


def _subclasses(tree: type[VaultError]) -> Iterator[type[VaultError]]:
    for branch in tree.__subclasses__():
        yield branch
        yield from _subclasses(branch)


_BY_CODE = {kind.code: kind for kind in _subclasses(Rejected) if "code" in vars(kind)}
_RETRYABLE_STATUSES = (408, 429, 503, 507)
_DETAIL_FIELDS = (
    "operation", "key", "field", "lease", "value", "by", "min", "max", "oldest_revision", "oldest_time", "limit",
)  # fmt: skip


def decode_error(message: str, document: Mapping[str, Any], retry_after_s: int | None) -> VaultError:
    """Return the exception for an error reply. `document` is its JSON body, and `retry_after_s` is None if the error is
    permanent.

    Raises KeyError if the document was not written by a node.
    """
    code = str(document.get("code"))
    if document["outcome"] != "rejected":
        error: VaultError = Unknown(message)
        if code == UNDECIDED:
            error = Undecided(message)
            error.retry_after_s = None
    else:
        kind = _BY_CODE.get(code, Rejected)
        error = kind.__new__(kind)  # skips __init__, because some classes build their own message
        error.args = (message,)
        error.code = code
        error.retry_after_s = retry_after_s
    if isinstance(error, PreconditionFailed):
        error.key_revision = document.get("revision", 0)
    error.is_answer = True
    error.about = {name: document[name] for name in _DETAIL_FIELDS if name in document}
    return error


def decode_http_error(status: int, document: Mapping[str, Any], retry_after: str | bytes | None = None) -> VaultError:
    """Return the exception for an HTTP error response, given its status, JSON body and Retry-After header.

    Raises KeyError if the document was not written by a node.
    """
    if document.get("token_refused"):  # The node throttles failed logins, but waiting cannot make the token valid.
        status, document, retry_after = Unauthorized.http_status, {**document, "code": Unauthorized.code}, None
    retry_after_s = None
    if retry_after is not None:
        retry_after_s = int(retry_after) if retry_after.isascii() and retry_after.isdigit() else 1
    elif status in _RETRYABLE_STATUSES:
        retry_after_s = 1
    error = decode_error(str(document.get("detail") or f"HTTP status {status}"), document, retry_after_s)
    if isinstance(error, Rejected):
        error.http_status = status
    return error


def extension_error(status: int, body: bytes, retry_after: str | bytes | None) -> VaultError:
    """Return the exception for a response with the header Vaultdb-Extension, which a hook sent before the API could
    execute the request. Its body may have any format.
    """
    detail = f"an extension of the node (api.extensions) answered instead of the API, with HTTP status {status}"
    document = {"outcome": "rejected" if 300 <= status < 500 else "unknown", "code": Rejected.code}
    with contextlib.suppress(ValueError, TypeError, LookupError, RecursionError):
        problem = json.loads(body)
        detail, document = f"{detail}: {problem['detail']}", document | problem
    return decode_http_error(status, document | {"detail": detail}, retry_after).naming(extension=True)


def strip_batch_position(error: VaultError) -> None:
    """Remove the operation's index from the error of a single write. The write was sent as a batch of one operation,
    but the caller knows of no batch.
    """
    if "operation" in error.about:
        error.args = (str(error).removeprefix(f"{error.about['operation']}: "),)
        error.about = {name: detail for name, detail in error.about.items() if name != "operation"}


def compacted_error(oldest_revision: int, reason: str) -> Compacted:
    """Return the error for a watch whose next changes are no longer kept."""
    error = Compacted(f"the oldest available revision is {oldest_revision}: {reason}")
    return error.naming(oldest_revision=oldest_revision)
