"""Decodes the values of a reply. A value that the codec cannot read does not affect the others."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Generic, TypeVar

from vaultdb.client._core.runtime.interrupts import raise_if_foreign
from vaultdb.client.codecs import Codec
from vaultdb.client.values import Event
from vaultdb.errors import Unreadable

V = TypeVar("V")
T = TypeVar("T")


def combined_error(errors: Sequence[Unreadable], result: object = None) -> Unreadable:
    """Return one error that describes the first of `errors`, counts the rest, and carries the call's partial result."""
    first = errors[0]
    error = Unreadable(f"{first} (and {len(errors) - 1:,} more)" if len(errors) > 1 else str(first))
    error.about, error.result, error.__cause__ = first.about, result, first.__cause__
    error.value = first.value
    return error


class ValueDecoder(Generic[V]):
    """Decodes the values of one result, and collects the errors."""

    def __init__(self, codec: Codec[V]) -> None:
        self._codec = codec
        self.errors: list[Unreadable] = []

    def decode(self, key: str, value: bytes) -> V:
        """Return the decoded value, or an Unreadable error in its place. The error is raised later, by `checked`."""
        try:
            return self._codec.decode(value)
        except Exception as cause:  # noqa: BLE001 - A codec of the program may raise anything.
            self.errors.append(unreadable_error(self._codec, key, cause, value))
            return self.errors[-1]  # type: ignore[return-value]

    def checked(self, result: T) -> T:
        """Return `result` if all values were decoded. Otherwise raise an Unreadable error that has `result` as an
        attribute.
        """
        if self.errors:
            raise combined_error(self.errors, result)
        return result


def separate_unreadable(event: Event[V]) -> Event[V]:
    """Return the event with the keys whose values could not be decoded moved from `changes` to `unreadable`."""
    errors = {key: value for key, value in event.changes.items() if isinstance(value, Unreadable)}
    if errors:
        event = event._replace(changes={key: value for key, value in event.changes.items() if key not in errors})
        event.unreadable = errors
    return event


def unreadable_error(codec: Codec[V], key: str, cause: Exception, value: bytes) -> Unreadable:
    """Return the error for a value whose decoding raised `cause`. Raises `cause` if it is not the codec's."""
    raise_if_foreign(cause)
    if not cause.args:  # Another thread may have injected it, which leaves no trace. A real failure happens again.
        try:
            codec.decode(value)
        except Exception as again:  # noqa: BLE001 - A codec of the program may raise anything.
            raise_if_foreign(again)
        else:
            raise cause
    error = Unreadable(f"the {codec.name} codec cannot decode the value of {key!r}: {cause} ({type(cause).__name__})")
    error.__cause__, error.value = cause, value
    return error.naming(key=key)
