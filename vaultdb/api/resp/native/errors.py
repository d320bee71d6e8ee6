"""Defines native commands, and encodes their errors as a message, a tab, and JSON for programs."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

from vaultdb.api.model.errors import error_fields
from vaultdb.api.resp.command import NATIVE_GROUP, KeyCommand, NodeCommand, NodeHandler, RedisCommand
from vaultdb.api.resp.replies import CommandError, EncodedReply, Refusal, RefusalReply, error, error_code, error_reply
from vaultdb.errors import TooLarge, VaultError

_INTERNAL = {"code": "internal_error", "outcome": "unknown"}


def native_command(usage: str, summary: str, handler: NodeHandler | None = None, **options: Any) -> RedisCommand:
    """Define the command VAULT.<usage>. Without a handler, `options` must include a `plan` function that always
    expresses the command as a single read or write.
    """
    options |= {"group": NATIVE_GROUP, "encode_error": native_error_reply}
    if handler is None:
        return KeyCommand(f"vault.{usage}", summary, **options)
    return NodeCommand(f"vault.{usage}", summary, handler, **options)


def native_error_reply(exception: Exception, **details: str) -> EncodedReply:
    """Encode the error reply of a VAULT.* command: a message, followed by a tab and a JSON object that includes
    `details`. A CommandError is encoded as a plain Redis error without JSON.
    """
    if isinstance(exception, CommandError):
        return error_reply(exception)
    if not isinstance(exception, VaultError):
        return EncodedReply(error_reply(exception)[:-2] + _json_suffix(_INTERNAL))
    fields = error_fields(exception) | details
    if exception.retry_after_s is not None:
        fields["retry_after_s"] = exception.retry_after_s
    reply = EncodedReply(error(f"{error_code(exception)} {exception}".replace("\t", " "))[:-2] + _json_suffix(fields))
    return RefusalReply.of(reply, [Refusal("", "", is_limit=True)]) if isinstance(exception, TooLarge) else reply


def _json_suffix(fields: Mapping[str, object]) -> bytes:
    return b"\t%b\r\n" % json.dumps(fields, ensure_ascii=False, separators=(",", ":")).encode(errors="replace")
