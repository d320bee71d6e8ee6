"""`python -m tests.released NAME [PART ...]` records this checkout as the release NAME: all of it, or some parts.

`python -m tests.released unpack` stores all recordings as whole files, and `pack` stores them as diffs again.
"""

from __future__ import annotations

import shutil
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

from tests.released import (
    collection_data,
    commands,
    configurations,
    diffs,
    http_exchanges,
    http_requests,
    pages,
    past,
    redis_exchanges,
    redis_requests,
    state,
    surface,
)
from tests.released.documents import text_of
from tests.released.releases import (
    COMMANDS,
    CONFIG_FILES,
    CONFIGURATION,
    HERE,
    HTTP,
    PACKED,
    PAGES,
    REDIS,
    SIGNATURES,
    versions_of,
)
from tests.released.worlds import WORLDS
from vaultdb.api.resp.commands import COMMANDS as COMMANDS_OF_REDIS

PROJECT = HERE.parents[1]


def record_http(release: Path) -> None:
    recorded: dict[str, Any] = {}
    for world, requests in http_requests.REQUESTS.items():
        with WORLDS[world]() as cluster:
            if requests is http_requests.TOKENS:
                requests = [*requests, *http_requests.common_errors(cluster.request(0, "GET", "/openapi.json").json)]
            client = http_exchanges.Client(cluster.base_port)
            recorded[world] = [client.record(exchange) for exchange in requests]
    _write(release / HTTP, recorded)


def record_redis(release: Path) -> None:
    names = {exchange["send"][0].upper() for exchange in redis_requests.A_NODE if exchange["send"]}
    if left_out := {name.decode() for name in COMMANDS_OF_REDIS} - names:
        raise SystemExit(f"tests/released/redis_requests.py must ask {', '.join(sorted(left_out))}")
    recorded: dict[str, Any] = {}
    for world, requests in redis_requests.REQUESTS.items():
        with WORLDS[world]() as cluster, redis_exchanges.Client(cluster.ports(0)["native"]) as client:
            recorded[world] = [client.record(exchange) for exchange in requests]
    _write(release / REDIS, recorded)


def record_pages(release: Path) -> None:
    _write(release / PAGES, pages.recorded())


def record_commands(release: Path) -> None:
    if left_out := list(commands.left_out()):
        raise SystemExit(f"tests/released/command_runs.py must run {', '.join(left_out)}")
    recorded: dict[str, Any] = {"exit_codes": commands.exit_codes(), "usage": commands.usage()}
    for name, (start_cluster, runs) in commands.CLUSTERS.items():
        with start_cluster() as cluster:
            places = commands.places_of(cluster)
            recorded[name] = [commands.recorded_run(arguments, places) for arguments in runs]
    _write(release / COMMANDS, recorded)


def record_signatures(release: Path) -> None:
    _write(release / SIGNATURES, surface.documents())


def record_configuration(release: Path) -> None:
    directory = release / CONFIG_FILES
    directory.mkdir(exist_ok=True)
    every_field = HERE / configurations.EVERY_FIELD
    if left_out := configurations.defaults_in(every_field):
        raise SystemExit(f"{every_field} must set {', '.join(left_out)} to another value than the default")
    for path in (*(PROJECT / "config").glob("*.toml"), every_field):
        shutil.copyfile(path, directory / path.name)
    _write(release / CONFIGURATION, configurations.recorded(directory))


PARTS: dict[str, Callable[[Path], None]] = {
    "configuration": record_configuration,
    "signatures": record_signatures,
    "commands": record_commands,
    "http": record_http,
    "redis": record_redis,
    "pages": record_pages,
    "identity": state.record_identity,
    "data": state.record,
    "past": past.record,
    "collections": collection_data.record,
}


def _write(path: Path, document: Any) -> None:
    path.write_text(text_of(document) + "\n", encoding="utf-8")


def _convert_all(convert: Callable[[list[Path]], None]) -> None:
    for name in PACKED:
        convert(versions_of(name))


def record(release: Path, parts: list[str]) -> None:
    _convert_all(diffs.unpack)  # The diffs of later releases depend on the files that are replaced.
    release.mkdir(exist_ok=True)
    for part in parts or PARTS:
        PARTS[part](release)
        print(f"{part}: recorded in {release}")
    _convert_all(diffs.pack)


def main(arguments: list[str]) -> None:
    match arguments:
        case ["pack"]:
            _convert_all(diffs.pack)
        case ["unpack"]:
            _convert_all(diffs.unpack)
        case [name, *parts] if name not in ("pack", "unpack") and PARTS.keys() >= set(parts):
            record(HERE / name, parts)
        case _:
            raise SystemExit(f"{__doc__}\nThe parts are {', '.join(PARTS)}.")


if __name__ == "__main__":
    main(sys.argv[1:])
