"""The keys with which nodes authenticate each other: X25519 as in CURVE and WireGuard, written as 32 bytes in base64.

A node's secret key is alone in its file. The trusted public keys are those in the roster (roster.py), and those in the
file with which the cluster is founded:

    # comments
    node0 3p7bfXt9wbTTW2HC7OQ1Nz+DQ8hbeGdNrfx+FG+IK08=

A node may have several lines, the newest last. A line is valid until the roster retires its key, so the file can
readmit a node whose key the roster lacks. Both files are reloaded when they change.

A node whose log lags lacks the keys of newer members. The other members announce those (members/key_exchange.py).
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
    """This node's key pair, and the public keys that it trusts."""

    def __init__(self, node: NodeConfig) -> None:
        """Load the key files. Raises ConfigInvalid."""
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
        """The key with which each peer was last reached."""
        if self._public not in self._file_keys.get(node.name, ()):
            line = f"{node.name} {encode_key(self._public)}"
            raise ConfigInvalid(
                str(self._path),
                [f"the file does not list the public key that belongs to {secret_path}; add this line: {line}"],
            )
        self._rebuild_index()

    @property
    def listener_curve(self) -> CurveKeys:
        """The key pair for this node's listener."""
        return CurveKeys(self._public, self._secret)

    def curves_for(self, peer: NodeId) -> list[CurveKeys]:
        """Return the connection settings for each public key that `peer` may have.

        The key that last worked comes first, followed by the others from newest to oldest.
        """
        # If the member's name is not known here, its key may be any of the others.
        keys = [*reversed(self._keys_by_node.get(peer, {}))] or [key for key in self._owners if key != self._public]
        keys.sort(key=lambda key: key != self._last_working.get(peer))
        return [CurveKeys(self._public, self._secret, key) for key in keys]

    def reached(self, peer: NodeId, curve: CurveKeys) -> None:
        self._last_working[peer] = curve.server

    def owner(self, key: bytes) -> str | None:
        """Return the name of the node that has the public key `key`, or None if the key is not trusted."""
        return self._owners.get(key)

    @property
    def local_keys(self) -> tuple[str, ...]:
        """This node's public keys in base64. The first is the key that this process uses.

        There is a second if the key file has been replaced. It is the key that the node will use after its next start.
        """
        return tuple(map(encode_key, dict.fromkeys((self._public, self._next))))

    def keys_in_file(self, name: str) -> list[str]:
        """Return the public keys that the file of peer keys lists for the node called `name`, in base64."""
        return [*map(encode_key, self._file_keys.get(name, ()))]

    def membership_changed(self, index: int, *rosters: Roster) -> None:
        """Trust the public keys in the member lists `rosters`.

        The first list belongs to the newest membership, at the log index `index`. If that membership is not committed
        yet, a second list belongs to the committed membership.
        """
        self._index, self._rosters = index, rosters
        self._rebuild_index()

    def on_member_keys(self, index: int, keys: Mapping[NodeId, Sequence[str]]) -> None:
        """Trust the public `keys` that a peer has announced, until this node's own log has the membership at
        `index`.
        """
        if index > max(self._index, self._announced_index):
            self._announced_index, self._announced = index, keys
            self._rebuild_index()

    def _rebuild_index(self) -> None:
        """Recompute the trusted keys and their owners. The keys of each node are ordered with the newest last."""
        self._owners: dict[bytes, str] = {}
        self._keys_by_node: dict[NodeId, dict[bytes, None]] = {}
        names = {name: node for node, name in self._names.items()}
        names |= {member.name: node for roster in self._rosters for node, member in roster.members.items()}
        for name, keys in self._file_keys.items():
            self._trust(name, names.get(name), [key for key in keys if not self._is_retired(encode_key(key))])
        for roster in self._rosters:
            for node, member in roster.members.items():
                self._trust(member.name, node, map(_decode_key, member.keys))
        if self._announced_index > self._index:
            for node, texts in self._announced.items():
                self._trust(self._names.get(node, f"node {node}"), node, map(_decode_key, texts))

    def _is_retired(self, key: str) -> bool:
        """Return whether both the newest and the committed membership have revoked the public key `key`.

        The newest alone is not enough, because it may be rolled back.
        """
        return all(is_retired(roster, key) for roster in self._rosters)

    def _trust(self, name: str, node: NodeId | None, keys: Iterable[bytes]) -> None:
        for key in keys:
            self._owners.setdefault(key, name)
            if node is not None:
                node_keys = self._keys_by_node.setdefault(node, {})
                node_keys.pop(key, None)
                node_keys[key] = None

    def reload(self) -> None:
        """Reload the key files if they have changed. Call this before looking up keys."""
        stamp = file_stamps(str(self._path), str(self._secret_path))
        if stamp == self._stamp:
            return
        try:
            next_public = curve_public(_parse_key(_read_text(self._secret_path).strip(), str(self._secret_path)))
            self._file_keys = read_keys(self._path)
        except ConfigInvalid as error:  # a file may still be being written
            if self._fault != str(error):
                self._fault = str(error)
                logger("consensus").warning("the new peer keys cannot be used; keeping the old ones", why=self._fault)
            return
        self._stamp, self._fault, self._next = stamp, "", next_public
        self._rebuild_index()
        logger("consensus").info("peer keys reloaded", file=str(self._path), nodes=[*self._file_keys])


def load_peer_keys(node: NodeConfig) -> PeerKeys | None:
    """Load the keys of `node`, or return None if peer connections are not encrypted. Raises ConfigInvalid."""
    return PeerKeys(node) if node.config.security.peers_file else None


def read_keys(path: Path) -> dict[str, tuple[bytes, ...]]:
    """Read the public keys of each node, the newest last. Raises ConfigInvalid, listing all faulty lines."""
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
            faults.append(f"line {number} must contain a node name and a public key")
    if faults or not found:
        raise ConfigInvalid(
            str(path), faults or ["the file lists no public keys; add one line per node, with its name and public key"]
        )
    return found


def encode_key(key: bytes) -> str:
    return base64.b64encode(key).decode()


def is_key(text: object) -> bool:
    """Return whether `text` is a key in the form that `encode_key` produces."""
    try:
        return isinstance(text, str) and encode_key(_decode_key(text)) == text
    except ValueError:
        return False


def _read_text(path: Path) -> str:
    try:
        return path.read_text(encoding="utf-8")
    except OSError as error:
        raise ConfigInvalid(str(path), [f"the key file cannot be read: {error.strerror}"]) from error
    except UnicodeDecodeError as error:
        raise ConfigInvalid(str(path), ["the key file is not a UTF-8 text file"]) from error


def _parse_key(text: str, source: str) -> bytes:
    try:
        return _decode_key(text)
    except ValueError as error:
        raise ConfigInvalid(source, [f"the key file must contain a base64-encoded key of {KEY_BYTES} bytes"]) from error


def _decode_key(text: str) -> bytes:
    """Decode a key from base64. Raises ValueError."""
    try:
        key = base64.b64decode(text, validate=True)
    except binascii.Error as error:
        raise ValueError(str(error)) from error
    if len(key) != KEY_BYTES:
        raise ValueError(f"a node's public or secret key must be {KEY_BYTES} bytes long, not {len(key)}")
    return key
