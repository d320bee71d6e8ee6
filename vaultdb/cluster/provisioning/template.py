"""Generates commented configuration files for `vaultdb config init`, based on those shipped with the package."""

from __future__ import annotations

import dataclasses
import json
import re
from collections.abc import Sequence
from pathlib import Path

from vaultdb import config
from vaultdb.cluster import defaults
from vaultdb.config import NodeAddress
from vaultdb.errors import ConfigInvalid

_PORTS = {"http_port": 11000, "peer_port": 12000, "native_port": 13000}


def for_this_machine(data_dir: Path) -> str:
    """Return a configuration of five local nodes with their data in `data_dir`. It lists every setting with its
    default.
    """
    text = defaults.LOCAL.read_text(encoding="utf-8")
    setting = f"data_dir = {_toml(str(data_dir))}    # with a directory for each node"
    return re.sub(r"^data_dir = .*$", lambda _: setting, text, count=1, flags=re.MULTILINE)


SECURITY = """\
[security]                          # see docs/operating/security.md; {name} stands for the node's name
cert_file = "keys/{name}.crt"       # relative to this file; reloaded when they change
key_file = "keys/{name}.key"
ca_file = "keys/ca.crt"             # the authorities that clients trust
client_certs = "none"               # "required": clients must present a certificate from this authority
peer_key_file = "keys/{name}.peer-key"
peers_file = "keys/peers"           # public keys of the first nodes; the membership has them all
tokens = true                       # every request needs a token; see `vaultdb token create`
root_token_sha256 = "TOKEN"
token_file = "keys/token"           # for the commands and the monitor on this machine

"""
"""The [security] section, with the paths of the files that `credentials.generate` creates."""


_NO_SECURITY_COMMENT = r"#\n# `vaultdb config init --hosts A,B,C --secure`.*?(?=\n\n)"
"""Matches the comment in the production configuration that stands in for the security section."""


def secured(text: str, root_token_sha256: str) -> str:
    """Return the configuration `text` with a [security] section for TLS and tokens. `text` must not have one yet."""
    settings, heading, nodes = text.partition("[[node]]")
    settings = re.sub(_NO_SECURITY_COMMENT, "", settings, flags=re.DOTALL)
    paragraphs = settings.rstrip().split("\n\n")
    place = len(paragraphs) - paragraphs[-1].startswith("#")  # keep a trailing comment with the nodes
    paragraphs.insert(place, SECURITY.rstrip().replace("TOKEN", root_token_sha256))
    return "\n\n".join([*paragraphs, heading + nodes])


def for_hosts(hosts: Sequence[str]) -> tuple[str, list[NodeAddress]]:
    """Return the production configuration with one node on each of `hosts`, and those nodes. Raises ConfigInvalid."""
    nodes = [
        config.node_address({"id": i, "name": f"node{i}", "host": host, **_PORTS}, f"--hosts: {host!r}")
        for i, host in enumerate(hosts)
    ]
    config.with_nodes(config.load(defaults.PRODUCTION, environment={}), nodes, "--hosts")
    settings, _, _ = defaults.PRODUCTION.read_text(encoding="utf-8").partition("[[node]]")
    return settings + "\n".join(map(_table, nodes)), nodes


def _table(node: NodeAddress) -> str:
    fields = "".join(f"{name} = {_toml(value)}\n" for name, value in dataclasses.asdict(node).items())
    return f"[[node]]\n{fields}"


def _toml(value: str | int) -> str:
    """Format a value as TOML. JSON's syntax is valid TOML, except that TOML requires DEL to be escaped."""
    return json.dumps(value, ensure_ascii=False).replace("\x7f", "\\u007f")


def write(path: Path, text: str, *, overwrite: bool) -> None:
    """Write a configuration file. Raises ConfigInvalid if it exists and `overwrite` is false."""
    path.parent.mkdir(parents=True, exist_ok=True)
    try:
        with open(path, "w" if overwrite else "x", encoding="utf-8") as file:
            file.write(text)
    except FileExistsError as error:
        raise ConfigInvalid(
            str(path), ["the file already exists; choose another file, or use --force to overwrite it"]
        ) from error
