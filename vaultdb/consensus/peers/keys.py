"""The keys by which nodes know each other: X25519, as CURVE and WireGuard have them, 32 bytes in base64.

A node's secret key is a file with nothing else in it. The public keys that count are those in the membership
(roster.py), and those in a file with which a cluster is founded:

    # comments
    node0 3p7bfXt9wbTTW2HC7OQ1Nz+DQ8hbeGdNrfx+FG+IK08=

A node may have several lines, the newest last. A line counts until the membership has retired its key, so the file is a
way back in for nodes whose keys the membership does not have. Both files are read again when they have changed.

A log may lag behind, and then lacks the keys of newer members: the others tell those (members/key_exchange.py).
"""

from __future__ import annotations

import base64
import binascii
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path

from vaultdb.config import NodeConfig
from vaultdb.consensus.peers.roster import UNFORMED, Roster, is_retired
from vaultdb.errors import ConfigInvalid
from vaultdb.raft.messages import NodeId
from vaultdb.runtime.disks import file_stamps
from vaultdb.runtime.logs import logger
from vaultdb.wire.sockets import CurveKeys, curve_public

KEY_BYTES = 32


class PeerKeys:
    """This node's own keys, and the public ones that count."""

    def __init__(self, node: NodeConfig) -> None:
        """Raises ConfigInvalid."""
        security = node.config.security
        self._path = Path(security.peers_file)
        self._names = {peer.id: peer.name for peer in node.config.nodes}
        self._secret_path = secret_path = Path(security.peer_key_of(node.name))
        self._secret = _parse_key(_read_text(secret_path).strip(), str(secret_path))
        self._public = self._next = curve_public(self._secret)
        self._stamp = file_stamps(str(self._path), str(secret_path))
        self._file_keys = read_keys(self._path)
        self._fault = ""
        self._index = self._announced_index = 0
        self._rosters: Sequence[Roster] = (UNFORMED,)
        self._announced: Mapping[NodeId, Sequence[str]] = {}
        self._last_working: dict[NodeId, bytes] = {}
        """The keys with which peers were reached last."""
        if self._public not in self._file_keys.get(node.name, ()):
            line = f"{node.name} {encode_key(self._public)}"
            raise ConfigInvalid(str(self._path), [f"lacks the line of the key in {secret_path}: {line}"])
        self._rebuild_index()

    @property
    def listener_curve(self) -> CurveKeys:
        """For a listener."""
        return CurveKeys(self._public, self._secret)

    def curves_for(self, peer: NodeId) -> list[CurveKeys]:
        """For a connection to `peer`: with each key that it may have, the likeliest first."""
        # Of a member without a name here it is one of the others.
        keys = [*reversed(self._keys_by_node.get(peer, {}))] or [key for key in self._owners if key != self._public]
        keys.sort(key=lambda key: key != self._last_working.get(peer))
        return [CurveKeys(self._public, self._secret, key) for key in keys]

    def reached(self, peer: NodeId, curve: CurveKeys) -> None:
        self._last_working[peer] = curve.server

    def owner(self, key: bytes) -> str | None:
        """The node whose public key it is; None: it counts for nobody."""
        return self._owners.get(key)

    @property
    def local_keys(self) -> tuple[str, ...]:
        """The public key that this process uses, and that of the file if the next start will use another."""
        return tuple(map(encode_key, dict.fromkeys((self._public, self._next))))

    def keys_in_file(self, name: str) -> list[str]:
        """The public keys that the file has for the node `name`."""
        return [*map(encode_key, self._file_keys.get(name, ()))]

    def membership_changed(self, index: int, *rosters: Roster) -> None:
        """`rosters`: of the newest membership, at `index`, and of the committed one if that is another: whose key
        stands in either is let in.
        """
        self._index, self._rosters = index, rosters
        self._rebuild_index()

    def on_member_keys(self, index: int, keys: Mapping[NodeId, Sequence[str]]) -> None:
        """A member has those of the membership at `index`. They count until this node's own log reaches it."""
        if index > max(self._index, self._announced_index):
            self._announced_index, self._announced = index, keys
            self._rebuild_index()

    def _rebuild_index(self) -> None:
        """Which keys count, and whose they are; of each node the newest last."""
        self._owners: dict[bytes, str] = {}
        self._keys_by_node: dict[NodeId, dict[bytes, None]] = {}
        names = {name: node for node, name in self._names.items()}
        names |= {member.name: node for roster in self._rosters for node, member in roster.members.items()}
        for name, keys in self._file_keys.items():
            self._trust(name, names.get(name), (key for key in keys if not self._is_retired(encode_key(key))))
        for roster in self._rosters:
            for node, member in roster.members.items():
                self._trust(member.name, node, map(_decode_key, member.keys))
        if self._announced_index > self._index:
            for node, texts in self._announced.items():
                self._trust(self._names.get(node, f"node {node}"), node, map(_decode_key, texts))

    def _is_retired(self, key: str) -> bool:
        """By all of them: the newest may still be taken back."""
        return all(is_retired(roster, key) for roster in self._rosters)

    def _trust(self, name: str, node: NodeId | None, keys: Iterable[bytes]) -> None:
        for key in keys:
            self._owners.setdefault(key, name)
            if node is not None:
                node_keys = self._keys_by_node.setdefault(node, {})
                node_keys.pop(key, None)
                node_keys[key] = None

    def reload(self) -> None:
        """Read the files again if they have changed. To be called before keys are asked for."""
        stamp = file_stamps(str(self._path), str(self._secret_path))
        if stamp == self._stamp:
            return
        try:
            next_public = curve_public(_parse_key(_read_text(self._secret_path).strip(), str(self._secret_path)))
            self._file_keys = read_keys(self._path)
        except ConfigInvalid as error:  # perhaps it is still being written
            if self._fault != str(error):
                self._fault = str(error)
                logger("consensus").warning("new keys of peers cannot be used; the old ones stay", why=self._fault)
            return
        self._stamp, self._fault, self._next = stamp, "", next_public
        self._rebuild_index()
        logger("consensus").info("the keys of the peers are read anew", file=str(self._path), nodes=[*self._file_keys])


def load_peer_keys(node: NodeConfig) -> PeerKeys | None:
    """None where nodes speak without encryption. Raises ConfigInvalid."""
    return PeerKeys(node) if node.config.security.peers_file else None


def read_keys(path: Path) -> dict[str, tuple[bytes, ...]]:
    """The public keys of each node, the newest last. Raises ConfigInvalid with every fault."""
    found: dict[str, tuple[bytes, ...]] = {}
    faults = []
    for number, line in enumerate(_read_text(path).splitlines(), start=1):
        words = line.partition("#")[0].split()
        if not words:
            continue
        try:
            name, text = words
            found[name] = (*found.get(name, ()), _decode_key(text))
        except ValueError:
            faults.append(f"line {number} is not a name and a key")
    if faults or not found:
        raise ConfigInvalid(str(path), faults or ["has no keys"])
    return found


def encode_key(key: bytes) -> str:
    return base64.b64encode(key).decode()


def is_key(text: object) -> bool:
    """Whether it is a key as `encode_key` writes it."""
    try:
        return isinstance(text, str) and encode_key(_decode_key(text)) == text
    except ValueError:
        return False


def _read_text(path: Path) -> str:
    try:
        return path.read_text(encoding="utf-8")
    except OSError as error:
        raise ConfigInvalid(str(path), [f"cannot be read: {error.strerror}"]) from error
    except UnicodeDecodeError as error:
        raise ConfigInvalid(str(path), ["is no text"]) from error


def _parse_key(text: str, source: str) -> bytes:
    try:
        return _decode_key(text)
    except ValueError as error:
        raise ConfigInvalid(source, [f"must hold a key: {KEY_BYTES} bytes in base64"]) from error


def _decode_key(text: str) -> bytes:
    """Raises ValueError."""
    try:
        key = base64.b64decode(text, validate=True)
    except binascii.Error as error:
        raise ValueError(str(error)) from error
    if len(key) != KEY_BYTES:
        raise ValueError("a key of another length")
    return key
