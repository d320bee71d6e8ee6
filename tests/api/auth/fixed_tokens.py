"""A stand-in for the authenticator, for tests that build an `AuthorizedNode` themselves."""

from __future__ import annotations

from dataclasses import dataclass

from vaultdb.api.auth.authorized_node import Principal


@dataclass
class FixedTokens:
    is_valid: bool = True

    def is_unchanged(self, _: Principal) -> bool:
        return self.is_valid

    async def refreshed_principal(self, principal: Principal) -> Principal | None:
        return principal if self.is_valid else None

    async def revalidate(self, _: Principal) -> bool:
        return self.is_valid
