"""The formats that nodes share, with their versions: what this program understands, and what is in use.

A program understands of each format the versions from OLDEST to NEWEST. A cluster uses one of each, the same on all
nodes, and goes on to a newer one only when `vaultdb cluster upgrade` says so (consensus/members/upgrade.py). Until then
a node reads what is newer and writes nothing of it, so that the release before can take its place again.

What is in use stands in the roster of the cluster (consensus/peers/roster.py), and whoever writes a format asks there:

    peers      consensus/peers/format.py   `Sender.version`
    log        consensus/log/format.py    each new segment is of the version that its membership names
    database   storage/db/layout.py          `State.in_use` (kv/state.py), from the very entry on that switched it on
    commands   kv/commands.py             the same; commands that are not in use yet are refused (kv/validation.py)

A format gets a new version in three steps: the number is raised in NEWEST, its readers take both versions, and its
writers ask which one is in use. What else nodes hand to each other (fields of the roster, manifests, promises) changes
only with one of these four.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from vaultdb.errors import WrongRelease


class Versions(NamedTuple):
    """One of each format."""

    peers: int
    log: int
    database: int
    commands: int


FIRST = Versions(peers=3, log=2, database=2, commands=2)
"""The versions of a program that names none, and of a cluster that uses nothing newer."""
OLDEST = FIRST
NEWEST = FIRST._replace(peers=4, commands=5)

PEERS_WITH_KEYS = 4
"""From this version of `peers` on the roster has the members' public keys, and nodes tell each other theirs."""

COMMANDS_WITH_TIME = 3
"""From this version of `commands` on entries may say how far log time is behind the wall clock."""
COMMANDS_WITH_AUTHORS = 4
"""From this version of `commands` on the history has who made each revision (kv/store.py), and renewing a ttl is no
change.
"""

COMMANDS_WITH_RETENTION = 4
"""From this version of `commands` on storage keeps what the rules of retention name, and purges keys."""

COMMANDS_WITH_NUMBERS = 5
"""From this version of `commands` on, transactions can compare values as decimal numbers."""
COMMANDS_WITH_PURGE_RIGHT = 5
"""From this version of `commands` on, tokens and roles can have the right to purge the keys with chosen prefixes."""
COMMANDS_WITH_REMOVED_RULES = 5
"""From this version of `commands` on, removing a rule of retention never shortens the past of other keys."""


def to_dict(versions: Versions) -> dict[str, int]:
    """Those above FIRST, by name: what older programs need not know of is not told."""
    return {name: version for name, version in versions._asdict().items() if version != getattr(FIRST, name)}


def in_use(newer: object) -> Versions:
    """The versions in use, from what `to_dict` made of them. Raises WrongRelease if this program lacks one of them, and
    ValueError for what is nothing of the kind.
    """
    if not isinstance(newer, dict) or not all(type(version) is int for version in newer.values()):
        raise ValueError(f"{newer!r} are no versions of formats")
    unknown = [
        f"{name} {version}"
        for name, version in (FIRST._asdict() | newer).items()
        if not getattr(OLDEST, name, version + 1) <= version <= getattr(NEWEST, name, 0)
    ]
    if unknown:
        known = ", ".join(f"{name} {version}" for name, version in NEWEST._asdict().items())
        raise WrongRelease(
            f"the cluster uses formats that this program does not know ({', '.join(unknown)}; it knows {known}):"
            " install the release that the other nodes run"
        )
    return FIRST._replace(**newer)


def understood(named_versions: Mapping[str, int]) -> Versions:
    """The versions that another program understands. Formats that this one has never heard of are passed over."""
    return FIRST._replace(**{name: number for name, number in named_versions.items() if name in Versions._fields})


def describe_unsupported(understood: Versions, required: Versions) -> str:
    """Those of `required` that are newer than what is understood, in words; empty: none."""
    newer = [name for name in Versions._fields if getattr(required, name) > getattr(understood, name)]
    return ", ".join(f"{name} {getattr(required, name)}" for name in newer)


def newest_of(many: Iterable[Versions]) -> Versions:
    """The newest of each."""
    return Versions(*map(max, zip(*many, strict=True)))


def oldest_of(many: Iterable[Versions]) -> Versions:
    """The oldest of each."""
    return Versions(*map(min, zip(*many, strict=True)))
