"""The types of the configuration's fields, with their validators and error messages."""

from __future__ import annotations

import re
from typing import Annotated, Literal, TypeVar

from pydantic import AfterValidator, ConfigDict, Field
from pydantic_core import PydanticCustomError

from vaultdb import limits
from vaultdb.net import hosts

Port = Annotated[int, Field(ge=1, le=65535)]
Ms = Annotated[int, Field(ge=1, le=3_600_000)]
LongMs = Annotated[int, Field(ge=1_000, le=limits.TTL_MS_MAX)]
Bytes = Annotated[int, Field(ge=64 * limits.KIB, le=1 << 44)]
NAME_PATTERN = r"[a-z0-9][a-z0-9-]{0,31}"
ARCHIVE_URL_PATTERN = r"((s3|gs|az)://[A-Za-z0-9][A-Za-z0-9._-]*|file://(?=/))(/[^?#]*)?"
ARCHIVE_FORMS = (
    "must be a directory, s3://BUCKET/PATH, gs://BUCKET/PATH or az://CONTAINER/PATH; set credentials and endpoints in"
    " the environment"
)
MemberId = Annotated[int, Field(ge=0, le=10_000)]


def _name(text: str) -> str:
    if re.fullmatch(NAME_PATTERN, text):
        return text
    raise _field_error("must be 1 to 32 lower-case letters, digits or hyphens, and must not start with a hyphen")


def _host(text: str) -> str:
    try:
        return hosts.canonical(text)
    except ValueError as error:
        raise _field_error(str(error)) from error


def _digest(text: str) -> str:
    if re.fullmatch("([0-9a-f]{64})?", text):
        return text
    raise _field_error("must be the SHA-256 hash of a token, as 64 lower-case hexadecimal digits")


def _url(text: str) -> str:
    try:
        return hosts.checked_url(text)
    except ValueError as error:
        raise _field_error(str(error)) from error


def _mail_address(text: str) -> str:
    if re.fullmatch(r"[!-~]+@[!-~]+", text) and not re.search(r"[<>,;:\"()]", text) and text.count("@") == 1:
        return text
    raise _field_error("must be an email address such as oncall@example.com")


def _path(text: str) -> str:
    if "\0" in text:
        raise _field_error("must not contain a NUL character")
    return text


def _archive_location(text: str) -> str:
    if "://" not in text or re.fullmatch(ARCHIVE_URL_PATTERN, text):
        return _path(text)
    raise _field_error(ARCHIVE_FORMS)


def _field_error(message: str) -> PydanticCustomError:
    """Return a validation error with exactly this message. Pydantic would add a prefix to that of a ValueError."""
    return PydanticCustomError("fault", "{sentence}", {"sentence": message})


FileName = Annotated[str, AfterValidator(_path)]
ArchiveLocation = Annotated[str, AfterValidator(_archive_location)]
Name = Annotated[str, AfterValidator(_name)]
Host = Annotated[str, AfterValidator(_host)]
"""A host name or an IP address, in the form that `hosts.canonical` returns."""
Digest = Annotated[str, AfterValidator(_digest)]
Url = Annotated[str, AfterValidator(_url)]
"""An HTTP or HTTPS URL. It may contain a secret, so error messages never show it."""
MailAddress = Annotated[str, AfterValidator(_mail_address)]
LogLevel = Literal["debug", "info", "warning", "error"]
AlertSeverity = Literal["critical", "warning", "info"]
"""The lowest severity of the health problems for which a receiver gets alerts."""

STRICT = ConfigDict(extra="forbid", strict=True)

T = TypeVar("T")


def without_faults(value: T, faults: list[str]) -> T:
    """Return `value` if `faults` is empty, or else raise one ValueError that lists them. Pydantic adds the section
    name.
    """
    if faults:
        raise ValueError("; ".join(faults))
    return value
