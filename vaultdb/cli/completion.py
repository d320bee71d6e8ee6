"""The command `completion`, and the completion of keys in a shell."""

from __future__ import annotations

import contextlib

import click

from vaultdb.errors import VaultError

PROGRAM = "vaultdb"
VARIABLE = "_VAULTDB_COMPLETE"
"""The environment variable through which the shell scripts request completions, named by click's convention."""

_KEYS_MAX = 100
_TIMEOUT_S = 1.0
"""The longest time that a user waits after pressing Tab."""


@click.command()
@click.argument("shell", type=click.Choice(["bash", "zsh", "fish"]))
@click.pass_context
def completion(context: click.Context, shell: str) -> None:
    """Print a shell completion script. It completes commands, options and keys.

    \b
    bash, in ~/.bashrc, and zsh, in ~/.zshrc after compinit:
      eval "$(vaultdb completion bash)"
    fish:
      vaultdb completion fish > ~/.config/fish/completions/vaultdb.fish
    """
    from click.shell_completion import get_completion_class  # imported late, to keep other commands fast

    found = get_completion_class(shell)
    assert found is not None
    click.echo(found(context.find_root().command, {}, PROGRAM, VARIABLE).source())


def complete_keys(context: click.Context, _parameter: click.Parameter, prefix: str) -> list[str]:
    """Return the keys that start with `prefix`, by a stale read. Returns none on an error or a timeout."""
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
