"""Checks that all routes share: of headers, query parameters, keys in paths, and body sizes."""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum
from urllib.parse import parse_qsl

from vaultdb import limits
from vaultdb.api.http.protocol import conditions, head, idempotency_headers
from vaultdb.errors import BadRequest, Forbidden, NotImplementedYet, TooLarge, UnsupportedMedia, shown
from vaultdb.kv import commands
from vaultdb.net import hosts

JSON_TYPE = b"application/json"

UNSUPPORTED_ON_KEY_WRITES = frozenset((b"content-range",))
UNSUPPORTED_ON_OTHER_WRITES = UNSUPPORTED_ON_KEY_WRITES | conditions.HEADERS
"""The headers that are refused on writes other than PUT and DELETE of one key. They include the conditional headers."""
_UNSUPPORTED_ON_ADMIN = UNSUPPORTED_ON_OTHER_WRITES | idempotency_headers.HEADERS
"""The headers that are refused on admin requests, which support neither conditions nor idempotency keys."""

_NO_BODY = "this request takes no body"
_QUERY_FIELDS_MAX = 16
_TRUSTED_SITES = (b"same-origin", b"none")
"""The values of Sec-Fetch-Site for a request from a page that this node served, or from no page at all."""

Headers = Mapping[bytes, bytes]
"""The headers of a request, by lower-case name. The values of a repeated header are joined by commas."""
Parameters = Mapping[str, tuple[str, ...] | None]
"""The values that each parameter may have, by its name. None allows any value."""


class RequestKind(Enum):
    READ = "read"
    PUT = "put"
    DELETE = "delete"
    POST = "post"


def checked_key(key: bytes) -> bytes:
    """Check a key from a percent-decoded path. Raises BadRequest or TooLarge."""
    commands.check_key(key)
    if not key.isascii():
        try:
            key.decode()
        except UnicodeDecodeError as error:
            raise BadRequest(f"the key in the path is not UTF-8: {error.reason} at byte {error.start}") from error
    return key


def check_announced_body(bytes_max: int, headers: Headers) -> None:
    """Check the size and the transfer coding of the body that the headers announce. Raises Rejected."""
    if b"transfer-encoding" in headers:
        if bytes_max == 0:
            raise BadRequest(_NO_BODY)
        head.check_coding(headers[b"transfer-encoding"])
    announced = headers.get(b"content-length", b"0")
    if not announced.isdigit():
        raise BadRequest("Content-Length is not a number")
    check_received_bytes(bytes_max, int(announced[:20]))


def check_received_bytes(bytes_max: int, size_bytes: int) -> None:
    """Check the size of a body. Raises TooLarge, or BadRequest if `bytes_max` is 0."""
    if size_bytes > bytes_max:
        if bytes_max == 0:
            raise BadRequest(_NO_BODY)
        what = "value" if bytes_max == limits.VALUE_BYTES_MAX else "body"
        raise TooLarge(f"the {what} has {size_bytes} bytes or more; the limit is {bytes_max}")


def check_write(headers: Headers) -> None:
    """Check the headers of a request that changes something. Raises Forbidden or UnsupportedMedia."""
    _reject_cross_site(headers)
    coding = headers.get(b"content-encoding", b"identity").strip().lower()
    if coding != b"identity":
        raise UnsupportedMedia(f"Content-Encoding {coding.decode('latin-1')} is not understood; send the body as it is")


def admin_parameters(query: bytes, headers: Headers, allowed: Parameters) -> dict[str, str]:
    """Check the headers of an admin request that changes something, and return its query parameters. Raises
    Rejected.
    """
    check_write(headers)
    reject_unsupported(headers, _UNSUPPORTED_ON_ADMIN)
    return parameters(query, allowed)


def reject_unsupported(headers: Headers, names: frozenset[bytes]) -> None:
    """Raises NotImplementedYet if one of `names` is among the headers."""
    if not names.isdisjoint(headers):
        name = next(name for name in sorted(names) if name in headers).decode().title()
        raise NotImplementedYet(f"{name} is not supported yet, and ignoring it could do harm; send the request without")


def parameters(query: bytes, allowed: Parameters) -> dict[str, str]:
    """Parse a query string. Each parameter may occur only once, and must have one of its allowed values. Raises
    BadRequest.

    Bytes that are not UTF-8 become lone surrogates, so encoding such a value fails.
    """
    if not query:
        return {}
    text = query.decode("utf-8", "surrogateescape")
    try:
        pairs = parse_qsl(
            text, keep_blank_values=True, max_num_fields=_QUERY_FIELDS_MAX, encoding="utf-8", errors="surrogateescape"
        )
    except ValueError as error:
        raise BadRequest(f"the query string has more than {_QUERY_FIELDS_MAX} parameters") from error
    given: dict[str, str] = {}
    for name, value in pairs:
        if name not in allowed:
            hint = f"known here: {', '.join(allowed)}" if allowed else "this route has none"
            raise BadRequest(f"the parameter {shown(name)} is unknown; {hint}")
        if name in given:
            raise BadRequest(f"the parameter {name} is given twice")
        values = allowed[name]
        if values is not None and value not in values:
            raise BadRequest(f"{name}={shown(value)} is not one of {', '.join(values)}")
        given[name] = value
    return given


def weights(accept: bytes, *types: bytes) -> list[float]:
    """The quality that the Accept header gives each of these media types, or 0 if it does not name the type."""
    quality = dict.fromkeys(types, 0.0)
    for media_range in accept.lower().split(b","):
        name, *fields = (part.strip() for part in media_range.split(b";"))
        if name in quality:
            try:
                quality[name] = float(next((field[2:] for field in fields if field.startswith(b"q=")), b"1"))
            except ValueError:
                quality[name] = 0.0
    return list(quality.values())


def accepts(accept: bytes, media_type: bytes) -> bool:
    """Return whether the Accept header allows the type. The most specific matching range decides (RFC 9110, 12.5.1)."""
    ranges = (media_type, media_type.partition(b"/")[0] + b"/*", b"*/*")
    named = {part.partition(b";")[0].strip() for part in accept.lower().split(b",")}
    decisive = next((one for one in ranges if one in named), None)
    return decisive is not None and weights(accept, decisive)[0] > 0


def _reject_cross_site(headers: Headers) -> None:
    """Raises Forbidden if the browser says that a page of another site sent the request.

    A node without authentication trusts everybody who can reach it, and a browser on the same host lets every page
    reach it.
    """
    site = headers.get(b"sec-fetch-site", b"none")
    if site not in _TRUSTED_SITES:
        what = f"Sec-Fetch-Site: {shown(site.decode('latin-1'))}"
        raise Forbidden(f"a web page of another site may not write here ({what})")
    origin = headers.get(b"origin")
    if origin is not None and not hosts.is_origin_of(origin, headers.get(b"host", b"")):
        what = f"Origin: {shown(origin.decode('latin-1'))}"
        raise Forbidden(f"a web page of another site may not write here ({what} is not the Host of the request)")
