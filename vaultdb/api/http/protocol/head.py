"""Checks the head of a request, independently of its route: size, version, Host, method, target and transfer coding."""

from __future__ import annotations

import re

import httptools

from vaultdb import limits
from vaultdb.errors import BadRequest, HeadersTooLarge, NotImplementedYet, Rejected, Unavailable

METHODS = "DELETE, GET, HEAD, OPTIONS, POST, PUT"

_HOST = re.compile(rb"(?:\[[0-9A-Za-z:.%]+\]|[^\x00-\x20\x7f,/?#@\\\[\]:]*)(?::[0-9]*)?")
"""Matches a Host header: an optional name or address, and an optional port. It allows more than RFC 3986, 3.2.2, but
nothing that two parsers could read as different hosts.
"""
_REQUEST_LINE = re.compile(rb"(?:\r?\n)*([!#$%&'*+.^_`|~0-9A-Za-z-]{1,32}) [!-~]+ HTTP/1\.[01]\r?\n")


def check(method: bytes, version: str, headers: list[tuple[bytes, bytes]]) -> None:
    """Check the version, the Host header and the method. Raises BadRequest as RFC 9112 (2.3, 3.2) requires, and
    NotImplementedYet for CONNECT.
    """
    if version not in ("1.1", "1.0"):
        raise BadRequest(f"HTTP/{version} is not supported; use HTTP/1.1")
    hosts = [value for name, value in headers if name == b"host"]
    if not hosts and version == "1.1":
        raise BadRequest("the request has no Host header; it must have exactly one")
    if len(hosts) > 1:
        raise BadRequest(f"the request has {len(hosts)} Host headers; it must have exactly one")
    if hosts and _HOST.fullmatch(hosts[0]) is None:
        raise BadRequest("the Host header must have the form host or host:port")
    if method == b"CONNECT":
        raise NotImplementedYet(
            f"the method CONNECT is not supported, because this server is not a proxy; use one of {METHODS}"
        )


def origin_form(target: bytes, headers: list[tuple[bytes, bytes]]) -> bytes:
    """Return the path and query of a request target. A host in the target, as proxies send it, replaces the Host header
    (RFC 9112, 3.2.2). Raises BadRequest for a fragment, because the client probably meant the # to be part of the key.
    """
    if b"#" in target:
        raise BadRequest("a # in a path or query must be sent as %23")
    if target == b"*":
        return target
    _, _, rest = target.partition(b"://")
    authority = re.split(rb"[/?]", rest, maxsplit=1)[0]
    host = authority.rpartition(b"@")[2]
    headers[:] = [(name, host if name == b"host" else value) for name, value in headers]
    path = rest[len(authority) :]
    return path if path.startswith(b"/") else b"/" + path


def check_coding(transfer_encoding: bytes) -> None:
    """Check a Transfer-Encoding header. Raises BadRequest if the body has no defined end, and NotImplementedYet if it
    is compressed (RFC 9112, 6.1 and 6.3).
    """
    codings = [coding.strip().lower() for coding in transfer_encoding.split(b",") if coding.strip()]
    if codings == [b"chunked"]:
        return
    given = f"Transfer-Encoding: {transfer_encoding.decode('latin-1')}"
    if codings[-1:] != [b"chunked"]:
        raise BadRequest(
            f"the header '{given}' does not end in 'chunked'; use chunked encoding, or send Content-Length instead"
        )
    raise NotImplementedYet(
        f"{given} is not supported; send the body uncompressed, either chunked or with Content-Length"
    )


def without_upgrade(method: bytes, target: bytes, version: str, headers: list[tuple[bytes, bytes]]) -> bytes:
    """Rebuild the head of a request without its Upgrade header."""
    lines = [b"%s %s HTTP/%s" % (method, target, version.encode())]
    lines += [b"%s: %s" % header for header in headers if header[0] != b"upgrade"]
    return b"\r\n".join((*lines, b"\r\n"))


def join_repeated(fields: list[tuple[bytes, bytes]]) -> dict[bytes, bytes]:
    """The headers by name. Repeated ones are joined by commas (RFC 9110, 5.2)."""
    headers = dict(fields)
    if len(headers) != len(fields):
        headers.clear()
        for name, value in fields:
            headers[name] = headers[name] + b"," + value if name in headers else value
    return headers


def check_bytes(size_bytes: int) -> None:
    """Raise HeadersTooLarge if a head of `size_bytes` exceeds the limit."""
    limit = limits.HTTP_HEADER_BYTES_MAX
    if size_bytes > limit:
        raise HeadersTooLarge(
            f"the request line and headers are at least {size_bytes} bytes long; the limit is {limit}"
        )


def parse_error(error: httptools.HttpParserError, data: bytes) -> Rejected:
    """Return the error for a request that could not be parsed. `data` starts with that request, or is empty if its
    start is no longer available.
    """
    if isinstance(error.__context__, Rejected):
        return error.__context__
    if isinstance(error.__context__, MemoryError):
        return Unavailable("this node has no memory left for the request")
    if isinstance(error, httptools.HttpParserInvalidURLError):
        return BadRequest(f"the path and query must begin with / and be percent-encoded (é as %C3%A9): {error}")
    if isinstance(error, httptools.HttpParserInvalidMethodError) and (line := _REQUEST_LINE.match(data)):
        return NotImplementedYet(f"the method {line[1].decode()} is unknown; use one of {METHODS}")
    return BadRequest(f"the request is not valid HTTP/1.1: {error}")
