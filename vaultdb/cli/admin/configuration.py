"""The commands `config init` and `config keys`, which write configurations, certificates and keys."""

from __future__ import annotations

import shlex
from pathlib import Path

import click

from vaultdb import config
from vaultdb.cli.console import DescribedGroup, advise
from vaultdb.cli.options import LOCAL_CONFIG, ClusterOptions, Setting, cluster_options
from vaultdb.cli.paths import PATH
from vaultdb.cluster import defaults
from vaultdb.cluster.provisioning import template
from vaultdb.config import Config
from vaultdb.net import tokens
from vaultdb.net.hosts import canonical
from vaultdb.net.tls import CALLER, MONITOR
from vaultdb.runtime.command_line import program


@click.group("config", cls=DescribedGroup)
def configurations() -> None:
    """Create configuration files, certificates and keys."""


@configurations.command("init")
@click.argument("path", metavar="[FILE]", required=False, type=PATH)
@click.option(
    "--hosts", metavar="A,B,C", help="One node on each host (name or address); default: five nodes on this machine."
)
@click.option(
    "--secure",
    is_flag=True,
    help="Enable encryption and tokens, and create all keys in the directory `keys` next to FILE.",
)
@click.option("--force", is_flag=True, help="Overwrite an existing FILE.")
@click.pass_obj
def write_config(setting: Setting, path: Path | None, hosts: str | None, secure: bool, force: bool) -> None:
    """Write a commented configuration file (default: config/local.toml, or config/production.toml with --hosts)."""
    if hosts is None:
        path = path or LOCAL_CONFIG
        data_dir = defaults.load().data_path
        _write(path, template.for_this_machine(data_dir), secure=secure, force=force)
        is_default = path.resolve() == setting.default_config.resolve()
        option = "" if is_default else f" --config {shlex.quote(str(path))}"
        click.echo(f"Wrote {path}: five nodes on this machine, with their data in {data_dir}.")
        if secure:
            click.echo(f"Clients need {path.parent / 'keys/ca.crt'} (--cacert, or the variable VAULTDB_CACERT).")
            advise(
                f"They also need a token. The root token is in {path.parent / 'keys/token'}; create others with"
                " `vaultdb token create`."
            )
        click.echo(f"To start the cluster: {program()} start{option}")
        return
    path = path or Path("config/production.toml")
    text, nodes = template.for_hosts([host.strip() for host in hosts.split(",")])
    _write(path, text, secure=secure, force=force)
    click.echo(f"Wrote {path}. Copy it to every host, and start that host's node there:")
    for node in nodes:
        click.echo(f"  {node.host}: vaultdb node --id {node.id} --config {shlex.quote(str(path))}")
    if secure:
        click.echo("First copy the certificates and keys, keeping their paths relative to the configuration file:")
        loaded = config.load(path, environment={})
        _print_copy_instructions(loaded)
        click.echo("On each host, these files must belong to the user that runs the node and the monitor.")
        token = _display_path(loaded.security.token_file)
        advise(
            f"Also keep the root token, {token}, which has all rights. Create other tokens with `vaultdb token create`."
        )


def _write(path: Path, text: str, *, secure: bool, force: bool) -> None:
    if secure:
        text = template.secured(text, tokens.ensure_root_token(path.parent / "keys/token"))
    template.write(path, text, overwrite=force)
    if secure:
        from vaultdb.cluster.provisioning import credentials  # cryptography takes a while to load

        credentials.generate(config.load(path, environment={}))


def _checked_hosts(_context: click.Context, _option: click.Parameter, values: tuple[str, ...]) -> tuple[str, ...]:
    try:
        return tuple(map(canonical, values))
    except ValueError as error:
        raise click.BadParameter(str(error)) from error


@configurations.command("keys")
@cluster_options
@click.argument("names", metavar="[NODE]...", nargs=-1)
@click.option("--host", metavar="HOST", help="Host of a new NODE that is not in the configuration.")
@click.option(
    "--alt-name",
    "alt_names",
    metavar="HOST",
    multiple=True,
    callback=_checked_hosts,
    help="Make the certificates valid for this name too, such as a load balancer's; repeatable.",
)
@click.option("--certificates-only", is_flag=True, help="Keep the peer keys, so that no node needs a restart.")
@click.option(
    "--new-authority", is_flag=True, help="Only create a new certificate authority; the old ones remain trusted."
)
def make_keys(
    options: ClusterOptions, names: tuple[str, ...], host: str | None, alt_names: tuple[str, ...],
    certificates_only: bool, new_authority: bool,
) -> None:  # fmt: skip
    """Create new certificates and keys for the given nodes (default: all) at the paths set in [security].

    NODE can also be `monitor` or `client`. docs/operating/security.md says how to switch to them while the cluster
    runs.
    """
    from vaultdb.cluster.provisioning import credentials
    from vaultdb.cluster.provisioning.authority import CertificateAuthority
    from vaultdb.health.rules.machines import DAYS_LEFT_MIN

    loaded, _ = options.load()
    if host is None:
        known = {str(one.id): one.name for one in loaded.nodes} | {one.name: one.name for one in loaded.nodes}
        names = tuple(known.get(name, name) for name in names)
    if host is not None and len(names) != 1:
        raise click.UsageError("--host applies to a single node; specify exactly one NODE.")
    if new_authority:
        if names:
            raise click.UsageError("--new-authority cannot be combined with NODE.")
        if alt_names or certificates_only:
            raise click.UsageError("--new-authority cannot be combined with --alt-name or --certificates-only.")
        path = _display_path(str(credentials.add_authority(loaded)))
        click.echo(
            f"Added a new certificate authority to {path}. Copy this file to every host and client before you create"
            " new keys."
        )
        return
    credentials.generate(loaded, names, host, alt_names=alt_names, certificates_only=certificates_only)
    if (days := CertificateAuthority.read(Path(loaded.security.ca_file)).days_left) < DAYS_LEFT_MIN:
        expiry = f"the CA certificate, and with it the new certificates, expires in {days:.1f} days"
        click.echo(f"Warning: {expiry}; {credentials.REPLACE_AUTHORITY}.", err=True)
    click.echo("Created new certificates and keys. Copy them to the same place on each host:")
    _print_copy_instructions(loaded, names, host)


def _print_copy_instructions(loaded: Config, names: tuple[str, ...] = (), host: str | None = None) -> None:
    """Print which files to copy to which host.

    Each private key goes only to its own host. If just some nodes got new keys, the others learn them through the
    membership.
    """
    security = loaded.security
    shared = [security.ca_file, security.peers_file]
    if not names:
        click.echo(f"  every host, first: {' '.join(map(_display_path, shared))}")
    nodes = {node.name: node.host for node in loaded.nodes}
    if host is not None:
        nodes |= dict.fromkeys(names, host)
    for name, place in nodes.items():
        if not names or name in names:
            files = [*(shared if names else ()), *security.cert_of(name), security.peer_key_of(name)]
            click.echo(f"  {place}: {' '.join(map(_display_path, files))}")
    if not names or MONITOR in names:
        click.echo(f"  the monitor's host: {' '.join(map(_display_path, security.cert_of(MONITOR)))}")
    shown = "" if security.client_certs == "none" else f"; {' '.join(map(_display_path, security.cert_of(CALLER)))}"
    click.echo(f"  clients: {_display_path(security.ca_file)}, for --cacert or the variable VAULTDB_CACERT{shown}")
    signer = _display_path(str(Path(security.ca_file).with_suffix(".key")))
    click.echo(f"Keep {signer}, which signs new certificates, and do not copy it anywhere.")


def _display_path(file: str) -> str:
    """Return the shell-quoted path, relative to the working directory if it is inside it."""
    path, here = Path(file), Path.cwd()
    return shlex.quote(str(path.relative_to(here) if path.is_relative_to(here) else path))


COMMANDS = (configurations,)
