"""Describes errors in the same way for both front ends."""

from __future__ import annotations

from typing import Any

from vaultdb.errors import BadRequest, PreconditionFailed, Rejected, TooLarge, VaultError


def too_many_operations(operations_max: int) -> TooLarge:
    """Return the error for a request with too many operations."""
    return TooLarge(f"the request exceeds the limit of {operations_max} operations; split it into smaller requests")


def with_position(error: BadRequest | TooLarge, position: str) -> BadRequest | TooLarge:
    """Return a copy of the error that names the position of the failed operation, such as `then[3]`."""
    return type(error)(f"{position}: {error}").naming(**{**error.about, "operation": position})


def error_fields(error: VaultError) -> dict[str, Any]:
    """Return the machine-readable fields of an error, for batch results and for protocols without headers."""
    fields = {"code": error.code, "outcome": outcome_of(error), **error.about}
    if isinstance(error, PreconditionFailed):
        fields["revision"] = error.key_revision
    if error.replayed:
        fields["replayed"] = True
    return fields


def outcome_of(error: VaultError) -> str:
    """Return "rejected" if the error guarantees that nothing was changed, and otherwise "unknown"."""
    return "rejected" if isinstance(error, Rejected) else "unknown"
