"""`vaultdb completion`, and the keys that a shell completes."""

from __future__ import annotations

import contextlib

import click

from vaultdb.errors import VaultError

PROGRAM = "vaultdb"
VARIABLE = "_VAULTDB_COMPLETE"
"""By which the scripts ask the program; click's name for it."""

_KEYS_MAX = 100
_TIMEOUT_S = 1.0
"""So long somebody waits at most who pressed Tab."""


@click.command()
@click.argument("shell", type=click.Choice(["bash", "zsh", "fish"]))
@click.pass_context
def completion(context: click.Context, shell: str) -> None:
    """Print a script for completion in SHELL. It completes commands, options and keys.

    \b
    bash, in ~/.bashrc, and zsh, in ~/.zshrc behind compinit:
      eval "$(vaultdb completion bash)"
    fish:
      vaultdb completion fish > ~/.config/fish/completions/vaultdb.fish
    """
    from click.shell_completion import get_completion_class  # the other commands do without

    found = get_completion_class(shell)
    assert found is not None
    click.echo(found(context.find_root().command, {}, PROGRAM, VARIABLE).source())


def complete_keys(context: click.Context, _parameter: click.Parameter, prefix: str) -> list[str]:
    """Those of the cluster that begin so, as whichever node answers has them; none where that is not quick."""
    from vaultdb.cli.connection import client_args_for_completion
    from vaultdb.client.blocking import Client

    with (
        contextlib.suppress(VaultError),
        context.scope(cleanup=False),
        Client(**client_args_for_completion(context), timeout_s=_TIMEOUT_S) as client,
    ):
        found = client.scan(prefix, keys_only=True, limit=_KEYS_MAX, read="stale")
        return [entry.key for entry in found if entry.key.isprintable() and " " not in entry.key]
    return []


COMMANDS = (completion,)
