"""Sends plain HTTP requests to one node, with blocking I/O. http.py has the same for asyncio.

Everything that needs a node's HTTP API beyond what Client offers uses one of the two: administration, import and
export, health checks and the monitor. They use the same connections and the same error decoder as Client.
"""

from __future__ import annotations

import http.client
import json
from typing import TYPE_CHECKING, Any, NamedTuple, cast

from vaultdb import limits
from vaultdb.client._core.runtime.threads import ThreadEvent
from vaultdb.client._core.sending.nodes import NodeEndpoint
from vaultdb.client._core.steps import run
from vaultdb.client._transport import resolver
from vaultdb.client._transport.blocking_connections import BlockingConnection
from vaultdb.client._transport.error_decoder import decode_http_error, extension_error
from vaultdb.client._transport.http_format import RawResponse
from vaultdb.client._transport.wires import BadResponse, Headers, PlainHttpWire
from vaultdb.errors import Unauthorized, Unavailable, Unknown, VaultError
from vaultdb.net import tokens

if TYPE_CHECKING:
    from vaultdb.net.tls import Trust

__all__ = ["BadResponse", "Headers", "NodeHttpClient", "Response"]


class Response(NamedTuple):
    """A complete HTTP response."""

    status: int
    headers: dict[str, str]
    """Header names are in lower case."""
    body: bytes

    @classmethod
    def from_raw(cls, raw: RawResponse) -> Response:
        headers = {name.decode("latin-1"): value.decode("latin-1") for name, value in raw.headers.items()}
        return cls(raw.status, headers, raw.body)

    @property
    def is_from_extension(self) -> bool:
        """Whether a hook of one of the node's extensions answered instead of the API."""
        return "vaultdb-extension" in self.headers

    def document(self) -> dict[str, Any] | None:
        """Parse the body as a JSON object. Returns None if it is not one."""
        try:
            document = json.loads(self.body)
        except (ValueError, RecursionError):
            return None
        return document if isinstance(document, dict) else None

    def error(self) -> VaultError:
        """Return the exception for an error response. It is Unknown unless the body says that the request was
        rejected.
        """
        if self.is_from_extension:
            return extension_error(self.status, self.body, self.headers.get("retry-after"))
        document = {"outcome": "unknown", **(self.document() or {})}
        return decode_http_error(self.status, document, self.headers.get("retry-after"))


class BaseNodeHttpClient:
    """The base class of NodeHttpClient and AsyncNodeHttpClient, which holds the node's address, the credentials and the
    HTTP parser.
    """

    def __init__(
        self,
        host: str,
        port: int,
        *,
        timeout_s: float = 10.0,
        trust: Trust | None = None,
        token: tokens.Token = "",
    ) -> None:
        """`trust` is None if the node does not use TLS. Raises ConfigInvalid for a malformed token."""
        self._port = NodeEndpoint(host, port, 0).http
        self.address = self._port.node.name
        self._token_source = token if isinstance(token, tokens.TokenSource) else None
        self.token = token.token if isinstance(token, tokens.TokenSource) else tokens.checked(token)
        """The token to send with the next requests, or "" for none."""
        self._timeout_s = timeout_s
        self._trust = trust
        self._wire = PlainHttpWire(self._port)

    def _response_after(self, error: Unknown) -> Response:
        """Handle a connection that failed during a request.

        Returns the response if it had no length, and so was ended by closing the connection. Otherwise raises Unknown.
        """
        cause = error.__cause__
        if isinstance(error, BadResponse):
            raise error
        if isinstance(cause, BadResponse):
            raise cause from None
        if isinstance(cause, TimeoutError):
            raise Unknown(f"{self.address} did not answer within {self._timeout_s:g} s") from cause
        if cause is None and (raw := self._wire.response_at_close()) is not None:
            return Response.from_raw(raw)
        reason = f": {getattr(cause, 'strerror', None) or cause}" if cause else ""
        raise Unknown(f"{self.address} closed the connection{reason}") from cause


class NodeHttpClient(BaseNodeHttpClient):
    """Sends one request at a time to a node, over a persistent connection that is reopened after an error.

    Nothing is retried, except with a replaced token. A request raises Unavailable if no connection could be made, so
    that nothing was sent. It raises Unknown if there was no response, or its subclass BadResponse if the response was
    invalid. If an OSError was the reason, such as a TimeoutError, it is the exception's `__cause__`.
    """

    _connection: BlockingConnection | None = None

    @property
    def is_connected(self) -> bool:
        """Whether the next request would reuse an open connection."""
        return self._connection is not None and self._connection.is_usable()

    def request(
        self,
        method: str,
        path: str,
        body: bytes = b"",
        headers: Headers = (),
        *,
        bytes_max: int | None = limits.MESSAGE_BYTES_MAX,
    ) -> Response:
        """Send a request and return the response, whatever its status. `path` must already be percent-encoded.
        `bytes_max` limits the body of the response.
        """
        data = self._wire.encode(method, path, body, headers, self.token, bytes_max)
        try:
            response = Response.from_raw(self._connect().request(data, self._timeout_s))
        except Unknown as error:
            response = self._response_after(error)
        finally:
            if not self._wire.keeps_alive:
                self.close()
        if self._replace_token(response):
            return self.request(method, path, body, headers, bytes_max=bytes_max)
        return response

    def stream(
        self, method: str, path: str, headers: Headers = (), *, read_timeout_s: float | None = None
    ) -> http.client.HTTPResponse:
        """Send a request, and return the response as a file that the caller must read and close.

        The response takes over the connection. `read_timeout_s` replaces the timeout once the headers have arrived.
        Unlike `request`, this raises the node's error if the status is not 200.
        """
        data = self._wire.encode(method, path, b"", (*headers, ("Connection", "close")), self.token, None)
        sock = self._connect().sock
        stream = http.client.HTTPResponse(sock, method=method)
        try:
            sock.sendall(data)
            stream.begin()
            sock.settimeout(read_timeout_s or self._timeout_s)
            if stream.status == 200:
                return stream
            with stream:
                names = {name.lower(): value for name, value in stream.getheaders()}
                response = Response(stream.status, names, stream.read(limits.MIB))
        except (OSError, http.client.HTTPException) as error:
            stream.close()
            why = " in time" if isinstance(error, TimeoutError) else f": {getattr(error, 'strerror', None) or error}"
            raise Unknown(f"{self.address} did not answer{why}") from error
        finally:
            self.close()  # the socket stays open until the stream is closed too
        if response.document() is None:
            raise BadResponse(
                f"{self.address} responded with HTTP status {response.status}, and does not appear to be a VaultDB node"
            )
        if self._replace_token(response):
            return self.stream(method, path, headers, read_timeout_s=read_timeout_s)
        raise response.error()

    def _replace_token(self, response: Response) -> bool:
        """Switch to a new token if the response rejects the current one, and return whether there was one."""
        if self._token_source is None or response.status < 400 or not isinstance(response.error(), Unauthorized):
            return False
        refused, self.token = self.token, self._token_source.reload()
        return self.token != refused

    def close(self) -> None:
        """Close the connection. The next request opens a new one."""
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    def _connect(self) -> BlockingConnection:
        """Return the open connection, or else open one. Raises Unavailable."""
        if self._connection is None or not self._connection.is_usable():
            self.close()
            try:
                addresses = run(resolver.resolve(self._port.node, self._timeout_s, ThreadEvent), cast(Any, None))
                self._connection = BlockingConnection(self._port, self._wire, self._trust, self._timeout_s, addresses)
            except Unavailable as error:  # Untrusted is permanent for Client, but callers of this class try other nodes
                raise Unavailable(str(error)) from error.__cause__
        return self._connection
