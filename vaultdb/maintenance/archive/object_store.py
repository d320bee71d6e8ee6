"""Keeps an archive in S3, Google Cloud Storage or Azure Blob Storage. This is the only module that imports obstore.

Credentials, the region and a custom endpoint come from each provider's usual environment variables.
"""

from __future__ import annotations

import contextlib
import html
import os
import re
import sys
from collections.abc import Callable, Iterator
from datetime import timedelta
from functools import cache
from typing import Any, TypeVar

from vaultdb.config.fields import ARCHIVE_FORMS, ARCHIVE_URL_PATTERN
from vaultdb.errors import ConfigInvalid, NotFound, Unavailable
from vaultdb.maintenance.archive import store_settings
from vaultdb.runtime import clock

T = TypeVar("T")

_QUICK_RETRIES = {"max_retries": 3, "retry_timeout": timedelta(seconds=10)}
"""The retries within obstore. They are kept short, because Ctrl-C cannot interrupt them."""
_PAUSE_MS_MIN, _PAUSE_MS_MAX = 250, 5_000
_FIRST_CONTACT_MS = 5_000
"""How long a server that has never answered is retried. Its address is probably wrong."""
_TRANSIENT_STATUS = re.compile(r"408|429|50[0234]")
_STATUS = re.compile(r"status code: ((\d{3})[\w ]*)")
_MESSAGE_CHARACTERS_MAX = 500


class ObjectStore:
    """Implements `Store` for a URL such as s3://bucket/path."""

    def __init__(self, url: str, patience_ms: int) -> None:
        """Raises ConfigInvalid if the URL or the environment is unusable, or obstore is not installed."""
        if not re.fullmatch(ARCHIVE_URL_PATTERN, url):  # The message omits the URL, which may contain a password.
            raise ConfigInvalid("invalid archive location", [f"it {ARCHIVE_FORMS}"])
        self.location = url
        try:
            from obstore import exceptions, store
        except ImportError as error:
            advice = f"install it with `{sys.executable} -m pip install obstore`"
            raise ConfigInvalid(url, [f"object storage requires the obstore package; {advice}"]) from error
        self._exceptions = exceptions
        self._patience_ms = patience_ms
        self._has_answered = False
        config, options, ignored = store_settings.from_environment(url, os.environ)
        for name in ignored:
            _warn_once(f"{name} is not supported, and has no effect on {url}.")
        arguments: dict[str, Any] = {"config": config, "client_options": options, "retry_config": _QUICK_RETRIES}
        try:
            self._store: store.ObjectStore = store.from_url(url.rstrip("/"), **arguments)
        except (exceptions.BaseError, ValueError) as error:
            raise ConfigInvalid(url, [_summary(error)]) from error

    def create(self, name: str, content: bytes) -> bool:
        def put() -> bool:
            try:
                self._store.put(name, content, mode="create")
            except self._exceptions.AlreadyExistsError as conflict:
                # S3 also reports a conflict with a concurrent upload in this way, and that upload may still fail.
                try:
                    self._store.head(name)
                except (FileNotFoundError, self._exceptions.NotFoundError):
                    raise conflict from None
                return False
            return True

        return self._request(f"create {name}", put)

    def read(self, name: str) -> bytes:
        def get() -> bytes:
            try:
                return bytes(self._store.get(name).bytes())
            except (FileNotFoundError, self._exceptions.NotFoundError) as error:
                raise NotFound(f"the archive file {name} does not exist in {self.location}") from error

        return self._request(f"read {name}", get)

    def names(self, folder: str, after: str = "") -> Iterator[str]:
        def list_all() -> set[str]:
            return {found["path"] for page in self._store.list(folder, offset=after or None) for found in page}

        # Some servers list objects in no particular order, and some ignore the offset.
        return iter(sorted(name for name in self._request(f"list {folder}", list_all) if name > after))

    def is_empty(self, folder: str) -> bool:
        return self._request(f"list {folder}", lambda: not any(self._store.list(folder)))

    def folders(self, folder: str) -> list[str]:
        prefixes = self._request(f"list {folder}", lambda: self._store.list_with_delimiter(folder)["common_prefixes"])
        return sorted(prefix.rstrip("/").rpartition("/")[2] for prefix in prefixes)

    def delete(self, name: str) -> None:
        def delete_if_present() -> None:
            with contextlib.suppress(FileNotFoundError, self._exceptions.NotFoundError):
                self._store.delete(name)

        self._request(f"delete {name}", delete_if_present)

    def _request(self, action: str, send: Callable[[], T]) -> T:
        """Return the result of `send`, which is repeated while the server is overloaded or unreachable."""
        started_ns, pause_ms = clock.monotonic_ns(), _PAUSE_MS_MIN
        while True:
            try:
                result = send()
            except (self._exceptions.BaseError, OSError, ValueError) as error:
                if -clock.ms_until(started_ns) >= self._patience_after(error):
                    raise Unavailable(f"{self.location}: cannot {action}: {_summary(error)}") from error
                _warn_once(f"{self.location} is unavailable; retrying.")
            except BaseException as error:
                if type(error).__name__ != "PanicException":  # The class of a Rust panic cannot be imported.
                    raise
                advice = "the request is invalid; check the endpoint, region and credentials in the environment"
                raise Unavailable(f"{self.location}: cannot {action}: {advice}") from error
            else:
                self._has_answered = True
                return result
            clock.sleep_ms(pause_ms)
            pause_ms = min(2 * pause_ms, _PAUSE_MS_MAX)

    def _patience_after(self, error: Exception) -> int:
        """Return for how many milliseconds to retry a request that fails with `error`."""
        if isinstance(error, self._exceptions.AlreadyExistsError):  # The request conflicted with another one.
            return self._patience_ms
        message = str(error)
        if status := _STATUS.search(message):
            return self._patience_ms if _TRANSIENT_STATUS.match(status[2]) or "RequestTimeout<" in message else 0
        if "HTTP error" not in message:
            return 0
        return self._patience_ms if self._has_answered else min(self._patience_ms, _FIRST_CONTACT_MS)


@cache
def _warn_once(message: str) -> None:
    print(f"Warning: {message}", file=sys.stderr)


def _summary(error: Exception) -> str:
    """Describe an error of obstore in one line.

    Of the server's response, only the code and the message are kept, because S3 repeats the session token in the rest.
    """
    message, _, details = str(error).partition("Debug source:")
    if status := _STATUS.search(message):
        fields = re.findall("<(?:Code|Message)>([^<]+)", message)[:2]
        message = ": ".join([f"the server answered {status[1]}", *map(html.unescape, fields)])
    elif "HTTP error" in message and (server := re.search(r"https?://[^/\s]+", message)):
        causes = re.findall(r'(?:message|error): "([^"]+)"|(InvalidCertificate|TimedOut)', details)
        cause = "".join(causes[-1]) if causes else message.rpartition("HTTP error: ")[2]
        message = f"the connection to {server[0]} failed: {cause}"
    else:
        message = re.sub(r"^Generic \w+ error: |<.*", "", message, flags=re.DOTALL)
    return " ".join(message.split())[:_MESSAGE_CHARACTERS_MAX]
