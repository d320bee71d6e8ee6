"""Checks that all routes share: of headers, keys in paths, and body sizes."""

from __future__ import annotations

import re
from collections.abc import Container, Mapping

from vaultdb import limits
from vaultdb.api.http.protocol import head
from vaultdb.errors import BadRequest, Forbidden, NotImplementedYet, TooLarge, UnsupportedMedia, shown
from vaultdb.kv import commands
from vaultdb.net import hosts

JSON_TYPE = b"application/json"
RAW_TYPE = b"application/octet-stream"

_NO_BODY = "this request takes no body"
_TRUSTED_SITES = (b"same-origin", b"none")
"""The values of Sec-Fetch-Site for a request from a page that this node served, or from no page at all."""
_BROWSER = re.compile(rb"Mozilla/5(?!.*(?:PowerShell|compatible))")
"""Matches the User-Agent of a browser, but not those of the programs that begin theirs in the same way."""

Headers = Mapping[bytes, bytes]
"""The headers of a request, by lower-case name. The values of a repeated header are joined by commas."""


def checked_key(key: bytes) -> bytes:
    """Check a key from a percent-decoded path. Raises BadRequest or TooLarge."""
    commands.check_key(key)
    if not key.isascii():
        try:
            key.decode()
        except UnicodeDecodeError as error:
            raise BadRequest(f"the key in the path is not UTF-8 (invalid byte at offset {error.start})") from error
    return key


def check_announced_body(bytes_max: int, headers: Headers) -> None:
    """Check the size and the transfer coding of the body that the headers announce. Raises Rejected."""
    if b"transfer-encoding" in headers:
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
        raise TooLarge(f"the {what} is at least {size_bytes} bytes long; the limit is {bytes_max}")


def check_write(headers: Headers) -> None:
    """Check the headers of a request that changes something. Raises Forbidden or UnsupportedMedia."""
    reject_cross_site(headers)
    coding = headers.get(b"content-encoding", b"identity").strip().lower()
    if coding != b"identity":
        raise UnsupportedMedia(
            f"Content-Encoding {coding.decode('latin-1')} is not supported; send the body uncompressed"
        )


def reject_unsupported(headers: Headers, names: frozenset[bytes]) -> None:
    """Raises NotImplementedYet if one of `names` is among the headers."""
    if not names.isdisjoint(headers):
        name = next(name for name in sorted(names) if name in headers).decode().title()
        raise NotImplementedYet(f"the {name} header is not supported on this route; send the request without it")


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


def reject_cross_site(headers: Headers, action: str = "send write requests to this node") -> None:
    """Raises Forbidden if the browser says that a page of another site sent the request.

    A node without authentication trusts everybody who can reach it, and a browser on the same host lets every page
    reach it.
    """
    site = headers.get(b"sec-fetch-site", b"none")
    if site not in _TRUSTED_SITES:
        what = f"Sec-Fetch-Site: {shown(site.decode('latin-1'))}"
        raise Forbidden(f"a web page from another site cannot {action} ({what})")
    origin = headers.get(b"origin")
    if origin is not None and not hosts.is_origin_of(origin, headers.get(b"host", b"")):
        what = f"Origin: {shown(origin.decode('latin-1'))}"
        raise Forbidden(f"a web page from another site cannot {action} ({what} does not match the Host header)")


def is_from_http_page(headers: Headers) -> bool:
    """Return whether a browser sent the request for a page that may have reached this node through DNS rebinding.

    A certificate rules that out, as behind a proxy that terminates TLS. A browser sends Origin with every write, and
    Sec-Fetch-Site only over HTTPS or to localhost. A page cannot change these two headers.
    """
    if b"origin" in headers:
        return not headers[b"origin"].startswith(b"https://")
    return _BROWSER.match(headers.get(b"user-agent", b"")) is not None and b"sec-fetch-site" not in headers


def reject_foreign_host(headers: Headers, trusted: Container[str]) -> None:
    """Raise Forbidden unless the Host header has an IP address or a trusted name."""
    name = re.sub(r":\d*$", "", headers.get(b"host", b"").decode("latin-1")).lower()
    if name not in trusted and not hosts.is_address(name.strip("[]")):
        raise Forbidden(
            f"the host name {shown(name)} is not trusted; use an IP address, localhost or a host name from the"
            " configuration, or add this name to the setting api.allowed_hosts"
        )
