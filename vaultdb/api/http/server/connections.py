"""Creates the HTTP connections of a server, and aborts them when it stops."""

from __future__ import annotations

from vaultdb.api.http.server.connection import HttpConnection
from vaultdb.api.http.server.state import HttpServerState


class HttpConnections(HttpServerState[HttpConnection]):
    """All HTTP connections of a server. Calling it creates one, so it serves as asyncio's protocol factory."""

    def __call__(self) -> HttpConnection:
        return HttpConnection(self)

    def abort_all(self, *, stalled_only: bool = False) -> None:
        """Abort connections immediately. With `stalled_only`, abort only those whose clients are not reading their
        responses.
        """
        for connection in list(self.open):
            if connection.is_stalled or not stalled_only:
                connection.transport.abort()
