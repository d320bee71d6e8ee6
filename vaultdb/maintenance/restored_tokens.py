"""Decides which roles and tokens a restored or recovered cluster starts with, and tells the operator.

Roles are always kept, because a role grants nothing without a token. Tokens are dropped by default, because the data
may predate a revocation. A token for joining is never kept, because it may have been used since.
"""

from __future__ import annotations

import shlex
from collections.abc import Collection, Iterator
from typing import NamedTuple

from vaultdb import limits
from vaultdb.api.auth import token_table
from vaultdb.api.auth.rights import JOIN
from vaultdb.api.auth.token_table import AccessToken, TokenTable
from vaultdb.kv.store import REVISION_FIELD, VALUE_FIELD, Changes
from vaultdb.runtime import clock
from vaultdb.storage.db.engine import Engine


class RestoredTokens(NamedTuple):
    changes: Changes
    """The changes to write to the new database. They do not depend on the time, so all machines agree on them."""
    found: TokenTable | None
    """The roles and tokens of the old data, without the tokens for joining."""
    are_kept: bool

    def notice(self, omitted: Collection[str]) -> list[str]:
        """Return the lines to show to the operator. They do not mention the tokens that are named in `omitted`."""
        return list(_notice(self.found, omitted, keep_tokens=self.are_kept)) if self.found else []


def plan(engine: Engine, *, keep_tokens: bool) -> RestoredTokens:
    """Decide what becomes of the roles and tokens in a database, without changing it."""
    [stored] = engine.read([limits.TOKENS_KEY])
    if stored is None:
        return RestoredTokens({}, None, keep_tokens)
    old = token_table.decode(stored[VALUE_FIELD])
    old = old._replace(tokens=[token for token in old.tokens if JOIN not in token.rights.may])
    new = old if keep_tokens else old._replace(tokens=[])
    value = (token_table.encode(new), stored[REVISION_FIELD]) if new.tokens or new.roles else None
    return RestoredTokens({limits.TOKENS_KEY: value}, old, keep_tokens)


def _notice(table: TokenTable, omitted: Collection[str], *, keep_tokens: bool) -> Iterator[str]:
    now_ms = clock.wall_ms()
    valid = [token for token in table.tokens if token.name not in omitted and not 0 < token.expires_ms <= now_ms]
    if table.roles:
        yield f"These roles were kept, with their limits: {', '.join(role.name for role in table.roles)}."
    if valid and keep_tokens:
        yield f"These tokens were kept: {', '.join(token.name for token in valid)}."
        yield "Warning: later revocations, and later changes to rights and limits, have been undone. Apply them again."
    elif valid:
        yield (
            "Tokens were not kept (see --keep-tokens), so only the root token works. Once the cluster is running, use"
            " it to recreate the tokens that you still need, and give them to their users:"
        )
        for token in valid:
            yield from (f"  vaultdb token {shlex.join(words)}" for words in _commands_for(token, now_ms))


def _commands_for(token: AccessToken, now_ms: int) -> Iterator[list[str]]:
    """Yield the arguments of the `vaultdb token` commands that create an equivalent token."""
    fields = token.document()
    rights = [word for name in ("read", "write", "purge", "may") for one in fields[name] for word in (f"--{name}", one)]
    lifetime = ["--days", f"{max(1, (token.expires_ms - now_ms) // 1000)}s"] if token.expires_ms else []
    yield ["create", token.name, *(["--role", token.role] if token.role else rights), *lifetime]
    own = {name.replace("_", "-"): limit for name, limit in token.own_limits._asdict().items() if limit is not None}
    if own:
        yield ["limit", token.name, *(word for name, limit in own.items() for word in (f"--{name}", str(limit)))]
