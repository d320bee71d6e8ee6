"""The parts that all examples share: the option --nodes, and a client whose values are text."""

from __future__ import annotations

import argparse
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from weakref import WeakKeyDictionary

from examples import vault
from vaultdb import Client
from vaultdb.client import TEXT
from vaultdb.errors import Unavailable, Undecided, Untrusted, VaultError


def arguments(description: str | None) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description=(description or "").partition("\n")[0])
    parser.add_argument("--nodes", metavar="HOST:PORT,…", help="default: VAULTDB_NODES, or those of this machine")
    return parser


def client_of(nodes: str | Client[str] | vault.Vault | None) -> Client[str]:
    """Return a client for the value of --nodes. A Client is returned unchanged, and a `Vault`, which older programs
    pass, is replaced by an equivalent Client.
    """
    if isinstance(nodes, Client):
        return nodes
    if isinstance(nodes, vault.Vault):
        if nodes not in _CLIENTS:
            _CLIENTS[nodes] = _InPlaceOfVault(
                nodes.nodes, codec=TEXT, timeout_s=nodes.patience_s, cacert=nodes.cacert, token=nodes.token
            )
        return _CLIENTS[nodes]
    return Client(nodes, codec=TEXT)


class _InPlaceOfVault(Client[str]):
    """A Client that raises the errors of `Vault`, which older programs catch."""

    def _run(self, steps: Any) -> Any:
        with _translated():
            return super()._run(steps)

    def _submit(self, request: Any) -> Any:
        with _translated():
            return super()._submit(request)


@contextmanager
def _translated() -> Iterator[None]:
    try:
        yield
    except (Undecided, Unavailable) as error:
        raise vault.Undecided(str(error)) from error


_CLIENTS = WeakKeyDictionary[vault.Vault, Client[str]]()


@contextmanager
def until_outage(*others: type[VaultError]) -> Iterator[None]:
    """End the block if the cluster is unavailable, or on one of the other errors, so that a loop can start it again."""
    try:
        yield
    except Untrusted:  # Waiting does not repair a certificate.
        raise
    except VaultError as error:
        if not isinstance(error, (Unavailable, *others)):
            raise
