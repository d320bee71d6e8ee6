"""Sends a single HTTP request to a webhook or heartbeat URL. Retries are up to the caller."""

from __future__ import annotations

import contextlib
import http.client
import json
import socket
import threading
from collections.abc import Callable, Iterator
from datetime import UTC
from email.utils import parsedate_to_datetime
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from monitor import limits
from monitor.alerts.proxies import proxy_for
from vaultdb.errors import ConfigInvalid, Unavailable
from vaultdb.net import hosts, tls, tokens
from vaultdb.runtime.clock import wall_ms

_TIMEOUT_S = limits.ALERT_TIMEOUT_MS / 1000
_RETRYABLE_STATUSES = (408, 425, 429)
"""The 4xx statuses that indicate a temporary failure, so that a retry may succeed."""


class DeliveryFailed(Unavailable):
    """An attempt to deliver an alert has failed. The message never contains the URL, which may be a secret.

    `is_final` means that the alert must not be retried. `retry_after_ms` is the pause that the receiver has asked for.
    """

    def __init__(self, reason: str, *, is_final: bool = False, retry_after_ms: int = 0) -> None:
        self.retry_after_ms = retry_after_ms
        self.is_final = is_final
        super().__init__(reason)


def read_secret(file: str, kind: str) -> str:
    """Read a secret from `file`. It is read again for each message, so it can be replaced without a restart. Raises
    DeliveryFailed.
    """
    try:
        found = tokens.read_secret(Path(file), kind)
    except OSError as error:
        raise DeliveryFailed(f"{file} cannot be read: {error.strerror}") from error
    except ConfigInvalid as error:
        raise DeliveryFailed(str(error)) from error
    if not found:
        raise DeliveryFailed(f"{file} is empty; it must contain the {kind}")
    return found


def url_of(url: str | None, url_file: str) -> str:
    """Return `url` or, if that is None, the URL in `url_file`. Raises DeliveryFailed."""
    if url is not None:
        return url
    try:
        return hosts.checked_url(read_secret(url_file, "URL"))
    except ValueError as error:
        raise DeliveryFailed(f"the URL in {url_file} is invalid: it {error}") from error


def send_request(url: str, content: dict[str, Any] | None = None) -> None:
    """POST `content` to `url` as JSON, or send a GET if it is None. Redirects are not followed. Raises
    DeliveryFailed.
    """
    parts = urlsplit(url)
    trust = tls.Trust() if parts.scheme == "https" else None
    host, port = parts.hostname or "", parts.port or (80 if trust is None else 443)
    target = (parts.path or "/") + (f"?{parts.query}" if parts.query else "")
    headers = {"User-Agent": "vaultdb-monitor", "Connection": "close"}
    if content is not None:
        headers["Content-Type"] = "application/json"
    try:
        proxy = proxy_for(parts.scheme, host, port)
    except ValueError as error:
        raise DeliveryFailed(str(error), is_final=True) from error
    if proxy is None:
        connection, via = tls.connection(host, port, trust, _TIMEOUT_S), ""
    else:
        connection = tls.connection(proxy.host, proxy.port, trust, _TIMEOUT_S)
        via = f" (through the proxy {hosts.with_port(proxy.host, proxy.port)})"
        if trust is None:
            target, headers = f"http://{parts.netloc}{target}", headers | proxy.headers
        else:
            connection.set_tunnel(host.removesuffix("."), port, {"Host": hosts.with_port(host, port), **proxy.headers})
    try:
        with deadline(lambda: connection.sock, 2 * _TIMEOUT_S):
            body = None if content is None else json.dumps(content).encode()
            connection.request("GET" if body is None else "POST", target, body, headers)
            response = connection.getresponse()
            response.close()
    except TimeoutError as error:
        raise DeliveryFailed(f"the alert receiver did not respond within {_TIMEOUT_S:.0f} s{via}") from error
    except (OSError, UnicodeError) as error:  # UnicodeError means an invalid host name
        reason = tls.reason(error) if isinstance(error, OSError) else "the URL has an invalid host name"
        raise DeliveryFailed(reason[:1].lower() + reason[1:] + via) from error
    except http.client.HTTPException as error:
        raise DeliveryFailed(f"the alert receiver's response is not valid HTTP{via}") from error
    finally:
        connection.close()
    status = response.status
    if 300 <= status < 400:
        raise DeliveryFailed(
            f"the alert receiver returned a redirect (HTTP status {status}){via}; configure the final URL instead",
            is_final=True,
        )
    if not 200 <= status < 300:
        raise DeliveryFailed(
            f"the alert receiver returned HTTP status {status}{via}",
            is_final=status < 500 and status not in _RETRYABLE_STATUSES,
            retry_after_ms=_retry_after_ms(response.headers),
        )


def _retry_after_ms(headers: http.client.HTTPMessage) -> int:
    """Read Retry-After, which has seconds or a date (RFC 9110, 10.2.3). Return 0 if it is missing or malformed."""
    text = headers.get("Retry-After", "").strip()
    if text.isascii() and text.isdigit():
        wait_ms = 1000 * float(text)
    else:  # the date is compared with the receiver's own clock if possible
        wait_ms = (_date_ms(text) or 0) - (_date_ms(headers.get("Date", "")) or wall_ms())
    return int(max(0, min(wait_ms, limits.ALERT_RETRY_AFTER_MS_MAX)))


def _date_ms(text: str) -> float | None:
    try:
        date = parsedate_to_datetime(text)
    except (ValueError, OverflowError):
        return None
    return 1000 * date.replace(tzinfo=date.tzinfo or UTC).timestamp()


@contextlib.contextmanager
def deadline(connection: Callable[[], socket.socket | None], seconds: float) -> Iterator[None]:
    """Shut the socket down if the block takes longer than `seconds`. A socket's own timeout cannot limit the total
    time, because it restarts with every byte.
    """

    def end() -> None:
        with contextlib.suppress(OSError):  # it has ended already
            if (found := connection()) is not None:
                found.shutdown(socket.SHUT_RDWR)

    timer = threading.Timer(seconds, end)
    timer.daemon = True
    timer.start()
    try:
        yield
    finally:
        timer.cancel()
