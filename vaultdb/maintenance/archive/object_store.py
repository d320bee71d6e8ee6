"""Keeps an archive in S3, Google Cloud Storage or Azure Blob Storage. This is the only module that imports obstore.

Credentials, the region and a custom endpoint come from each provider's usual environment variables.
"""

from __future__ import annotations

import contextlib
import os
import re
from collections.abc import Iterator
from datetime import timedelta

from vaultdb.config.fields import ARCHIVE_FORMS, ARCHIVE_URL_PATTERN
from vaultdb.errors import ConfigInvalid, NotFound, Unavailable

_ENDPOINT_VARIABLES = (
    "AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT", "GOOGLE_BASE_URL", "AZURE_STORAGE_ENDPOINT",
)  # fmt: skip
_RETRIES = 3
_RETRY_TIMEOUT = timedelta(seconds=10)
_REQUEST_TIMEOUT = timedelta(seconds=60)
_MESSAGE_CHARACTERS_MAX = 500


class ObjectStore:
    """Implements `Store` for a URL such as s3://bucket/path."""

    def __init__(self, url: str) -> None:
        """Raises ConfigInvalid if the URL or the environment is unusable, or obstore is not installed."""
        if not re.fullmatch(ARCHIVE_URL_PATTERN, url):  # The message omits the URL, which may contain a password.
            raise ConfigInvalid("the archive", [ARCHIVE_FORMS])
        self.location = url
        try:
            from obstore import exceptions, store
        except ImportError as error:
            raise ConfigInvalid(url, ["object stores need obstore: pip install 'vaultdb[archive]'"]) from error
        self._exceptions = exceptions
        is_plain = any(os.environ.get(name, "").startswith("http://") for name in _ENDPOINT_VARIABLES)
        try:
            self._store = store.from_url(
                url.rstrip("/"),
                client_options={"allow_http": is_plain, "timeout": _REQUEST_TIMEOUT},
                retry_config={"max_retries": _RETRIES, "retry_timeout": _RETRY_TIMEOUT},
            )
        except (exceptions.BaseError, ValueError) as error:
            raise ConfigInvalid(url, [_summary(error)]) from error

    def create(self, name: str, content: bytes) -> bool:
        with self._translating_errors():
            try:
                self._store.put(name, content, mode="create")
            except self._exceptions.AlreadyExistsError:
                # S3 also reports a conflict with a concurrent upload in this way, and that upload may still fail.
                self._store.head(name)
                return False
        return True

    def read(self, name: str) -> bytes:
        with self._translating_errors():
            try:
                return bytes(self._store.get(name).bytes())
            except (FileNotFoundError, self._exceptions.NotFoundError) as error:
                raise NotFound(f"{self.location} has no {name}") from error

    def names(self, folder: str, after: str = "") -> Iterator[str]:
        with self._translating_errors():
            for page in self._store.list(folder, offset=after or None):
                yield from (found["path"] for found in page)

    def folders(self, folder: str) -> list[str]:
        with self._translating_errors():
            prefixes = self._store.list_with_delimiter(folder)["common_prefixes"]
        return sorted(prefix.rstrip("/").rpartition("/")[2] for prefix in prefixes)

    def delete(self, name: str) -> None:
        with self._translating_errors(), contextlib.suppress(FileNotFoundError, self._exceptions.NotFoundError):
            self._store.delete(name)

    @contextlib.contextmanager
    def _translating_errors(self) -> Iterator[None]:
        try:
            yield
        except (self._exceptions.BaseError, OSError, ValueError) as error:
            raise Unavailable(f"{self.location}: {_summary(error)}") from error


def _summary(error: Exception) -> str:
    """Return obstore's message on one line, without the dump of Rust structures that follows it.

    The server's response is cut after its own message, because S3 repeats the session token there.
    """
    message = re.split("Debug source:|(?<=</Message>)", str(error), maxsplit=1)[0]
    return " ".join(message.split())[:_MESSAGE_CHARACTERS_MAX]
