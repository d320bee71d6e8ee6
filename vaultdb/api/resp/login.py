"""The token that one connection has shown, where the node takes requests with a token only."""

from __future__ import annotations

from typing import cast

from vaultdb.api.access.door import Door
from vaultdb.api.access.guard import Visitor
from vaultdb.api.node.node import Node
from vaultdb.api.resp.patterns import Pattern
from vaultdb.api.resp.replies import Refusal
from vaultdb.errors import Unauthorized

OF_KEYS = b"__key"
"""The prefix of the channels of keyspace notifications."""
KEYSPACE = (b"__keyspace@0__:", b"__keyspace@1__:", b"__keyspace@2__:")
KEYEVENT = (b"__keyevent@0__:", b"__keyevent@1__:", b"__keyevent@2__:")
"""The prefixes of these channels in each database. A key follows the first, and an event the second."""
_DEFAULT = b"default"
WRONG = "WRONGPASS invalid username-password pair or user is disabled."


class Login:
    def __init__(self, door: Door, address: str, certificate: str = "") -> None:
        """`address`: the client's. `certificate`: the name in the one that it has shown."""
        self.door = door
        self._certificate = certificate
        self._address = address
        self.visitor: Visitor | None = None

    def node(self) -> Node | None:
        """The node as the connection may use it, while the door is open; None: it may not."""
        visitor = self.visitor
        if visitor is not None:
            visitor = self.visitor = self.door.present(visitor)
        if visitor is None and self._certificate:
            visitor = self.visitor = self.door.certified(self._certificate)
        return None if visitor is None else cast(Node, visitor.node)

    def show(self, token: bytes, name: bytes = _DEFAULT) -> None:
        """A token, with its name if the client wants one. Raises Refusal, or Busy."""
        try:
            visitor = self.door.visitor_of(token, self._address)
        except Unauthorized as error:
            raise Refusal(WRONG) from error
        if name not in (_DEFAULT, visitor.name.encode()):
            raise Refusal(WRONG)
        self.visitor = visitor

    def own(self, command: str, arguments: list[bytes]) -> list[bytes]:
        """The same, with an idempotency key that is the visitor's own, as with HTTP."""
        if command != "vault.idempotent" or self.visitor is None:
            return arguments
        return [self.visitor.own_name(arguments[0]), *arguments[1:]]

    def check_channel(self, name: bytes, *, is_pattern: bool) -> Visitor:
        """Who may listen to it. A channel needs the right to read a key of that name; news of keys, the right to read
        these. Raises Forbidden.
        """
        heard = Pattern(name).prefix if is_pattern else name
        if heard.startswith(OF_KEYS):
            heard = heard.partition(b":")[2] if heard.startswith(KEYSPACE) else b""
        assert self.visitor is not None, "nobody else comes so far"
        self.visitor.rights.check_read(heard)
        return self.visitor
