"""The tokens of an in-memory node, and their limits."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping

from vaultdb.api.auth import token_table
from vaultdb.api.auth.authenticator import Authenticator, LeaderContact
from vaultdb.api.auth.rights import ALL_RIGHTS
from vaultdb.api.model.node import Node
from vaultdb.api.model.token_requests import LimitsSpec, TokenSpec, parse
from vaultdb.config import SecuritySettings
from vaultdb.net import tokens


class InMemoryAuthenticator(Authenticator):
    """An authenticator that keeps its tokens outside the store, so that changing them uses no revisions."""

    def __init__(self, node: Node, contact: LeaderContact, limits_clock_ns: Callable[[], int]) -> None:
        super().__init__(node, contact, SecuritySettings(), None, limits_clock_ns)
        self._table = token_table.TokenTable()
        self._secrets: dict[str, str] = {}
        self.headers: set[bytes] = set()
        """The value of the HTTP Authorization header for each token that this authenticator has created."""

    @property
    def is_fresh(self) -> bool:
        return True

    def token(self, name: str) -> str:
        """Return the token with this name, which is created with all rights on first use. Raises BadRequest."""
        parse(TokenSpec, json.dumps({"name": name}, default=repr))
        if name not in self._secrets:
            self._secrets[name] = secret = tokens.generate()
            self.headers.add(f"Bearer {secret}".encode())
            new = token_table.AccessToken(name, tokens.digest_of(secret), ALL_RIGHTS, 0, 0)
            self._update(token_table.TokenTable([*self._table.tokens, new]))
        return self._secrets[name]

    def limit(self, name: str, limits: Mapping[str, int | None]) -> None:
        """Change these limits of the named token. Raises BadRequest or NotFound."""
        changes = parse(LimitsSpec, json.dumps(limits, default=repr)).changes
        self._update(token_table.with_token_limits(self._table, name, changes))

    def _update(self, table: token_table.TokenTable) -> None:
        self._table = table
        self._replace_tokens(table.tokens)
