"""A strategy's configuration, which changes atomically while many programs follow it. See docs/developing/recipes.md.

python -m examples.strategy_config follow meanrev
python -m examples.strategy_config set meanrev threshold=1.5 window=20      # in another terminal
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Mapping
from typing import NamedTuple

from examples.common import arguments, client_of, until_outage
from vaultdb import Client
from vaultdb.client import Key
from vaultdb.errors import Compacted

VERSION = "version"
"""The key in each strategy that every change increments."""


class Config(NamedTuple):
    revision: int
    """The revision at which `values` was the complete configuration."""
    values: dict[str, str]

    @property
    def version(self) -> int:
        return int(self.values.get(VERSION, "0"))


class Strategy:
    def __init__(self, vault: Client[str], name: str) -> None:
        self._client = client_of(vault)
        self._prefix = f"strategy/{name}/"

    def load(self) -> Config:
        found = self._client.snapshot(self._prefix)
        return self._config(found.revision, found.values)

    def change(self, base: Config, values: dict[str, str | None]) -> bool:
        """Set all `values` in one revision (None deletes a key), provided that the configuration is still `base`.

        Return False if another change came first. The caller should then load the configuration and decide again.
        """
        version = Key(self._prefix + VERSION)
        unchanged = version.value == str(base.version) if base.version else version.missing
        keys = {Key(self._prefix + name): text for name, text in values.items()}
        writes = [key.delete() if text is None else key.put(text) for key, text in keys.items()]
        return bool(self._client.txn(unchanged, then=[*writes, version.increment()]))

    def follow(self) -> Iterator[Config]:
        """Yield the current configuration, and then the new one after every change.

        A reader that falls behind the history continues with the current state. It then misses some versions, which
        `version` shows, but it never sees a mixture of two.
        """
        while True:
            with until_outage(Compacted):
                revision, values = self._client.snapshot(self._prefix)
                yield self._config(revision, values)
                with self._client.watch(self._prefix, from_revision=revision + 1) as changes:
                    for event in changes:
                        values = {key: text for key, text in {**values, **event.changes}.items() if text is not None}
                        yield self._config(event.revision, values)

    def _config(self, revision: int, values: Mapping[str, str]) -> Config:
        return Config(revision, {key.removeprefix(self._prefix): text for key, text in values.items()})


def main() -> None:
    parser = arguments(__doc__)
    parser.add_argument("what", choices=["follow", "set"])
    parser.add_argument("name")
    parser.add_argument("values", nargs="*", metavar="NAME=VALUE")
    options = parser.parse_args()
    strategy = Strategy(client_of(options.nodes), options.name)
    if options.what == "set":
        values: dict[str, str | None] = dict(pair.split("=", 1) for pair in options.values)
        while not strategy.change(strategy.load(), values):
            print("somebody else was first: once more")
        return
    for config in strategy.follow():
        shown = "  ".join(f"{name}={text}" for name, text in sorted(config.values.items()))
        print(f"revision {config.revision}: {shown}", flush=True)


if __name__ == "__main__":
    with contextlib.suppress(KeyboardInterrupt):
        main()
