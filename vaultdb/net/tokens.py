"""Generates access tokens, and finds the token that a client or command sends to the nodes.

A token is 256 random bits as text, kept in an environment variable or a private file. The cluster stores only its
SHA-256 (api/auth).
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import secrets
import stat
from collections.abc import Iterator
from pathlib import Path
from typing import TextIO

from vaultdb.errors import ConfigInvalid
from vaultdb.runtime.clock import monotonic_ns

VARIABLE = "VAULTDB_TOKEN"
FILE_VARIABLE = "VAULTDB_TOKEN_FILE"
_PREFIX = "vault_"
"""The prefix of every token, by which secret scanners can recognise one in logs and repositories."""
_BYTES = 32


def generate() -> str:
    return _PREFIX + secrets.token_urlsafe(_BYTES)


def digest_of(token: str | bytes) -> str:
    """Return the token's SHA-256 in hexadecimal. No salt is needed, because a token has 256 random bits."""
    return hashlib.sha256(token if isinstance(token, bytes) else token.encode()).hexdigest()


@contextlib.contextmanager
def new_file(path: Path) -> Iterator[TextIO]:
    """Create a file that only its owner can read, and delete it if the `with` block fails.

    Raises ConfigInvalid if the file exists, and OSError.
    """
    try:
        descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
    except FileExistsError as error:
        raise ConfigInvalid(
            str(path),
            ["the file already exists, and may contain the only copy of a token; move it, or choose another file"],
        ) from error
    try:
        with os.fdopen(descriptor, "w", encoding="ascii") as file:
            yield file
    except BaseException:
        path.unlink(missing_ok=True)
        raise


def ensure_root_token(path: Path) -> str:
    """Return the hash of the root token in `path`, generating the token first if the file does not exist.

    The hash goes into `security.root_token_sha256` on every node, and the token has all rights. Raises ConfigInvalid
    and OSError.
    """
    if path.exists():
        return digest_of(_read(path))
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    token = generate()
    with new_file(path) as file:
        file.write(token + "\n")
    return digest_of(token)


def find(configured_file: str = "") -> str:
    """Return this program's token, or an empty string if it has none. Raises ConfigInvalid.

    The sources are, in order: VAULTDB_TOKEN, the file that VAULTDB_TOKEN_FILE names, and the configured file if this
    user can read it.
    """
    if token := os.environ.get(VARIABLE, "").strip():
        return _checked(token, VARIABLE)
    named = os.environ.get(FILE_VARIABLE, "")
    path = Path(os.path.expanduser(named or configured_file))
    if not (named or configured_file):
        return ""
    try:
        return _read(path)
    except OSError as error:
        if named:
            raise ConfigInvalid(FILE_VARIABLE, [f"{path} cannot be read: {error.strerror}"]) from error
        return ""


def describe_source(configured_file: str = "") -> str:
    """Describe where `find` looks for the token first, for an error message."""
    if os.environ.get(VARIABLE, "").strip():
        return f"the variable {VARIABLE}"
    return os.environ.get(FILE_VARIABLE, "") or configured_file or f"the file that {FILE_VARIABLE} names"


def checked(token: str | None) -> str:
    """Validate `token` and strip surrounding whitespace. If it is None, use `find`. Raises ConfigInvalid."""
    if token is None:
        return find()
    return _checked(token.strip() if isinstance(token, str) else token, "token") if token else ""


class TokenSource:
    """Holds the token that a program sends to nodes, and reloads it when a node rejects it."""

    changed_ns: int | None = None
    """When the token was last replaced, on the monotonic clock, or None if it never was."""
    _file = _configured_file = ""

    def __init__(
        self, token: str | None = "", *, file: str | os.PathLike[str] | None = None, configured_file: str = ""
    ) -> None:
        """If `token` is None, it is read from `file`, or else found with `find`. Raises ConfigInvalid."""
        if file is not None:
            if token is not None or not isinstance(file, str | os.PathLike):
                raise ConfigInvalid("token_file", ["it must be a path, and cannot be combined with `token`"])
            self._file = os.path.abspath(os.path.expanduser(file))
        self._is_found, self._configured_file = token is None, configured_file
        self.token = self._load() if token is None else checked(token)
        """The current token, or an empty string if there is none."""

    def _load(self) -> str:
        try:
            return _read(Path(self._file)) if self._file else find(self._configured_file)
        except OSError as error:  # The message omits the path, in case the token itself was passed instead.
            raise ConfigInvalid("token_file", [f"the file cannot be read: {error.strerror}"]) from None

    def reload(self) -> str:
        """Return the token, after reading it again if it came from the environment or a file."""
        with contextlib.suppress(ConfigInvalid):  # the file may be written at this moment
            if self._is_found and (token := self._load()) and token != self.token:
                self.token, self.changed_ns = token, monotonic_ns()
        return self.token

    def is_replaced(self, refused: str) -> bool:
        """Return whether there is a different token to try after a node has rejected the token `refused`."""
        return self.token != refused or self.reload() != refused


NO_TOKEN = TokenSource()
Token = str | TokenSource
"""A fixed token, or the source of one that may be replaced."""


def headers(token: str) -> dict[str, str]:
    """Return the HTTP header that carries `token`, or no header if it is empty."""
    return {"Authorization": f"Bearer {token}"} if token else {}


def read_secret(path: Path, kind: str) -> str:
    """Return the secret in a private file, without surrounding whitespace.

    Raises ConfigInvalid if other users can read the file, and OSError.
    """
    with path.open("rb") as file:
        if not _is_private(os.fstat(file.fileno())):
            advice = f"run `chmod 600 {path}`, or mount it with mode 0440"
            raise ConfigInvalid(str(path), [f"other users can read this {kind}; {advice}"])
        return file.read(1024).decode(errors="replace").strip()


def _is_private(file: os.stat_result) -> bool:
    """Return whether no other user can read the file.

    The group may read it if it is read-only, or if root provides it for this user. Kubernetes and systemd hand secrets
    to a service in this way.
    """
    is_provided = not file.st_mode & stat.S_IWUSR or file.st_uid == 0 != os.geteuid()
    allowed = stat.S_IRGRP if is_provided else 0
    return not file.st_mode & (stat.S_IRWXG | stat.S_IRWXO) & ~allowed


def _read(path: Path) -> str:
    return _checked(read_secret(path, "token"), str(path))


def _checked(token: str, source: str) -> str:
    """Return `token` if it is well formed. The error never includes its value."""
    if not isinstance(token, str) or not token or not token.isascii() or not token.isprintable() or " " in token:
        raise ConfigInvalid(source, ["the token is empty or malformed; it must be printable ASCII without spaces"])
    return token
