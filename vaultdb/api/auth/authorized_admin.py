"""Restricts administration to what one token may do. An operation that RIGHTS does not list cannot be reached."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

from vaultdb.api.auth.rights import ARCHIVE, JOIN, MEMBERS, METRICS, Rights
from vaultdb.api.auth.token_admin import consume_join_token
from vaultdb.api.auth.token_table import AccessToken
from vaultdb.api.model.concurrency import Requester, current_requester, serving
from vaultdb.api.model.node import Node

Check = Callable[[Rights], None]

RIGHTS = {
    "change_members": MEMBERS,
    "transfer_leadership": MEMBERS,
    "upgrade": MEMBERS,
    "set_log_level": MEMBERS,
    "retention_rules": MEMBERS,  # The rules reveal key prefixes.
    "set_retention": MEMBERS,
    "delete_retention": MEMBERS,
    "compact": MEMBERS,
    "compaction": MEMBERS,
    "disk": METRICS,
    "read_log": ARCHIVE,
    "claim_archiver": ARCHIVE,
    "release_archiver": ARCHIVE,
    "report_archiver": ARCHIVE,
}
"""The right that each operation of `Administration` needs. `purge` needs one for its key instead."""


class AuthorizedAdministration:
    """Implements `Administration` for one token. `recheck` applies a check to the rights that the token has now."""

    def __init__(self, node: Node, token: AccessToken, recheck: Callable[[Check], Awaitable[None]]) -> None:
        self._node = node
        self._token = token
        self._recheck = recheck

    def __getattr__(self, name: str) -> Callable[..., Awaitable[Any]]:
        if name not in RIGHTS:
            raise AttributeError(name)
        return partial(self._call, name, partial(Rights.check, name=RIGHTS[name]))

    async def change_members(self, changes: list[dict[str, Any]]) -> Any:
        """A join token may add one member. It is consumed first, even if adding the member then fails."""
        may = self._token.rights.may
        if JOIN in may and MEMBERS not in may and [change["change"] for change in changes] == ["add"]:
            await consume_join_token(self._node, self._token)
            with serving(Requester(self._token.name)):  # The token no longer exists, so it is not checked again.
                return await self._node.admin().change_members(changes)
        return await self.__getattr__("change_members")(changes)

    async def purge(self, key: bytes, *, by: str = "") -> Any:
        return await self._call("purge", partial(Rights.check_purge, key=key), key, by=by or self._token.name)

    async def _call(self, name: str, check: Check, /, *arguments: Any, **options: Any) -> Any:
        check(self._token.rights)
        with serving(current_requester()._replace(token=self._token.name, recheck=partial(self._recheck, check))):
            return await getattr(self._node.admin(), name)(*arguments, **options)
