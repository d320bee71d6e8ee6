"""Tokens as people and programs hold them: 256 random bits as text, in a variable or in a file that nobody else reads.

A cluster knows their SHA-256 only (api/auth). Whoever asks a node looks here for the token that it sends.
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

VARIABLE = "VAULTDB_TOKEN"
FILE_VARIABLE = "VAULTDB_TOKEN_FILE"
_PREFIX = "vault_"
"""By which programs that look for secrets in logs and repositories recognise one."""
_BYTES = 32


def generate() -> str:
    return _PREFIX + secrets.token_urlsafe(_BYTES)


def digest_of(token: str | bytes) -> str:
    """64 hexadecimal digits. With so many random bits the plain hash tells nothing."""
    return hashlib.sha256(token if isinstance(token, bytes) else token.encode()).hexdigest()


@contextlib.contextmanager
def new_file(path: Path) -> Iterator[TextIO]:
    """A file that its owner alone reads; nothing is left of it when the block fails. Raises ConfigInvalid when there is
    one already, OSError.
    """
    try:
        descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
    except FileExistsError as error:
        raise ConfigInvalid(str(path), ["is there already, and may be a token's only copy; move it away"]) from error
    try:
        with os.fdopen(descriptor, "w", encoding="ascii") as file:
            yield file
    except BaseException:
        path.unlink(missing_ok=True)
        raise


def ensure_root_token(path: Path) -> str:
    """The hash of the token in `path`, which is made if there is none: for `security.root_token_sha256`, on every node.
    Whoever has it may do everything. Raises ConfigInvalid, OSError.
    """
    if path.exists():
        return digest_of(_read(path))
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    token = generate()
    with new_file(path) as file:
        file.write(token + "\n")
    return digest_of(token)


def find(configured_file: str = "") -> str:
    """The token of this program: from VAULTDB_TOKEN, the file that VAULTDB_TOKEN_FILE names, or the configured file if
    this user has it. Empty: there is none. Raises ConfigInvalid.
    """
    if token := os.environ.get(VARIABLE, "").strip():
        return _checked(token, VARIABLE)
    named = os.environ.get(FILE_VARIABLE, "")
    path = Path(named or configured_file)
    if not (named or configured_file):
        return ""
    try:
        return _read(path)
    except OSError as error:
        if named:
            raise ConfigInvalid(FILE_VARIABLE, [f"{path} cannot be read: {error.strerror}"]) from error
        return ""


def describe_source(configured_file: str = "") -> str:
    """Where `find` looks first, in words."""
    if os.environ.get(VARIABLE, "").strip():
        return f"the variable {VARIABLE}"
    return os.environ.get(FILE_VARIABLE, "") or configured_file or f"a file, and its name into {FILE_VARIABLE}"


def checked(token: str | None) -> str:
    """As it is given, without a line end of its file, or as `find` finds one. Raises ConfigInvalid."""
    if token is None:
        return find()
    return _checked(token.strip() if isinstance(token, str) else token, "token") if token else ""


class TokenSource:
    """Holds the token that a program shows to nodes, for as long as the program runs."""

    def __init__(self, token: str | None = "") -> None:
        """None: as `find` finds one. Raises ConfigInvalid."""
        self._is_found = token is None
        self.token = checked(token)
        """Empty: there is none."""

    def is_replaced(self, refused: str) -> bool:
        """Whether there is another token than `refused` by now: its file may have got one."""
        if self._is_found and self.token == refused:
            with contextlib.suppress(ConfigInvalid):  # the file may be written at this moment
                self.token = find()
        return self.token != refused


NO_TOKEN = TokenSource()


def headers(token: str) -> dict[str, str]:
    """By which a request shows it; none without one."""
    return {"Authorization": f"Bearer {token}"} if token else {}


def read_secret(path: Path, kind: str) -> str:
    """The secret in a file that nobody else reads, without the end of its line. Raises ConfigInvalid, OSError."""
    with path.open("rb") as file:
        if not _is_private(os.fstat(file.fileno())):
            advice = f"run `chmod 600 {path}`, or mount it with mode 0440"
            raise ConfigInvalid(str(path), [f"others may read this {kind}; {advice}"])
        return file.read(1024).decode(errors="replace").strip()


def _is_private(file: os.stat_result) -> bool:
    """The group may read a file that is read-only, or that root provides for this user. Kubernetes and systemd hand
    secrets to a service in this way.
    """
    is_provided = not file.st_mode & stat.S_IWUSR or file.st_uid == 0 != os.geteuid()
    allowed = stat.S_IRGRP if is_provided else 0
    return not file.st_mode & (stat.S_IRWXG | stat.S_IRWXO) & ~allowed


def _read(path: Path) -> str:
    return _checked(read_secret(path, "token"), str(path))


def _checked(token: str, source: str) -> str:
    """The value is never shown."""
    if not isinstance(token, str) or not token or not token.isascii() or not token.isprintable() or " " in token:
        raise ConfigInvalid(source, ["holds no token: that is one word of ASCII characters"])
    return token
