"""The demo: feeds 33 years of prices of 20 companies to a trading desk while the leader is killed, and verifies that no
price or trade is lost.

Every dated price (`price/AAPL/2022-12-28`) must be kept, so threads write them with one atomic command per month. Only
the latest quote (`quote/AAPL`) matters, so the quotes go through a feed, once their month is stored. Neither needs any
code to handle the leader's death.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from typing import Any, NamedTuple, TypeVar

from rich.console import Console
from rich.progress import track
from rich.table import Table

from vaultdb.client import BYTES, TEXT, Client
from vaultdb.client.admin import ClusterAdmin
from vaultdb.config import Config, NodeAddress
from vaultdb.demo.desk import MAX_STALENESS_S, Desk
from vaultdb.demo.prices import LATEST_PREFIX, PREFIX, TradingDay, dated_prices, trading_days
from vaultdb.errors import Conflict, Unavailable, shown
from vaultdb.net import tokens
from vaultdb.net.tls import CALLER, trust_of
from vaultdb.runtime.clock import NS_PER_MS, NS_PER_S, deadline_after_ms, monotonic_ns, ms_until, sleep_ms

T = TypeVar("T")

NODES_MIN = 3
WRITERS = 2
PAUSE_MS = 100
"""The polling interval while the demo waits for the cluster."""
GIVE_UP_MS = 30_000
CATCH_UP_MS = 120_000


class TimedWrite(NamedTuple):
    begun_ns: int
    acknowledged_ns: int


class WriteGap(NamedTuple):
    killed: str
    gap_ms: float
    """The time from the kill to the first acknowledgement of a write that was sent after it."""
    longest_ms: float
    """The longest time without any acknowledgement after the kill."""


def run(
    config: Config, console: Console, *, kill: Callable[[str], Any], restart: Callable[[str], Any], days: int | None
) -> bool:
    """Run the demo against the running cluster, and return whether all checks passed. `kill` and `restart` take a
    node's name.
    """
    return Demo(config, console, trading_days()[: days or None]).run(kill, restart)


def check_no_user_keys(client: Client[bytes]) -> None:
    """Raise Conflict if the demo would overwrite, or trade on, a key that is not left from an earlier run."""
    prices = {key: price.encode() for key, price in dated_prices(trading_days()).items()}
    earlier_quotes = set()
    for key, value, _ in itertools.chain(client.scan(PREFIX), client.scan(LATEST_PREFIX)):
        if key.startswith(PREFIX) and prices.get(key) == value:
            earlier_quotes.add((LATEST_PREFIX + key.split("/")[1], value))
        elif (key in prices or key.startswith(LATEST_PREFIX)) and (key, value) not in earlier_quotes:
            raise Conflict(
                f"cannot run the demo: this cluster already has keys under {PREFIX} or {LATEST_PREFIX}, such as"
                f" {shown(key)}, which the demo could overwrite. To use a temporary cluster instead, run the demo"
                " while this one is stopped"
            )


class Demo:
    def __init__(self, config: Config, console: Console, days: list[TradingDay]) -> None:
        self._nodes = config.nodes
        self._config = config
        self._console = console
        self._days = days
        self._client = self._client_of(self._nodes)

    def run(self, kill: Callable[[str], Any], restart: Callable[[str], Any]) -> bool:
        if len(self._nodes) < NODES_MIN:
            raise Conflict(
                f"the demo needs at least {NODES_MIN} nodes to show a failover, but this cluster has only"
                f" {len(self._nodes)}"
            )
        check_no_user_keys(self._client.using(codec=BYTES))
        leader = self._leader()
        self._console.print(f"{len(self._nodes)} nodes, leader {leader}; {len(self._days):,} trading days to load.")
        prefixes = (f"desk/{number}/" for number in itertools.count(self._client.snapshot(LATEST_PREFIX).revision))
        desk = Desk(
            self._client, next(one for one in prefixes if not any(self._client.scan(one, limit=1, keys_only=True)))
        )
        self._console.print(
            f"A strategy reads a mirror of {LATEST_PREFIX} that is at most {1000 * MAX_STALENESS_S:.0f} ms old,"
            f" and appends its trades to the tape {desk.tape}. A consumer books them."
        )
        with ExitStack() as cleanup:

            def kill_temporarily(name: str) -> None:
                cleanup.callback(restart, name)
                kill(name)

            with desk.trading():
                gap = self._load(kill_temporarily)
            self._show_prices(gap)
            is_booked = self._verify_desk(desk)
        self._console.print(f"Restarted {gap.killed}, which is catching up.")
        equal = self._wait_for_equal_digests()
        wrong = self._verify()
        return is_booked and equal and not wrong

    # Writing.

    def _load(self, kill: Callable[[str], Any]) -> WriteGap:
        """Store and publish every month, and kill the leader when half of them are acknowledged."""
        *months, last = ([*days] for _, days in itertools.groupby(self._days, lambda day: day.date[: len("2022-12")]))
        half = len(months) // 2
        begun_ns = monotonic_ns()
        with self._client.feed() as quotes, ExitStack() as cleanup:

            def publish(month: list[TradingDay], write: TimedWrite) -> TimedWrite:
                for day in month:
                    for key, price in day.quotes().items():
                        quotes.put(key, price)
                return write

            pool = ThreadPoolExecutor(WRITERS)
            cleanup.callback(pool.shutdown, cancel_futures=True)
            writing = self._with_progress("loading", map(publish, months, pool.map(self._store, months)), len(months))
            writes = [*itertools.islice(writing, half)]
            killed = self._leader()
            self._console.print(f"Stored {half:,} months of prices, and killed the leader, {killed}, with SIGKILL.")
            killed_ns = monotonic_ns()
            kill(killed)
            writes += writing
            writes.append(publish(last, self._store(last)))  # This ensures that at least one write follows the kill.
        seconds = (monotonic_ns() - begun_ns) / NS_PER_S
        count = sum(len(day.prices) for day in self._days)
        self._console.print(
            f"{count:,} prices were stored and published in {seconds:.1f} s ({count / seconds:,.0f} per second)."
            f" The feed wrote {quotes.written:,} quotes, and replaced {quotes.replaced:,} with newer ones."
        )
        first = min(write.acknowledged_ns for write in writes if write.begun_ns > killed_ns)
        after = [killed_ns, *sorted(write.acknowledged_ns for write in writes if write.acknowledged_ns > killed_ns)]
        longest = max(later - earlier for earlier, later in itertools.pairwise(after))
        return WriteGap(killed, (first - killed_ns) / NS_PER_MS, longest / NS_PER_MS)

    def _store(self, month: list[TradingDay]) -> TimedWrite:
        begun_ns = monotonic_ns()
        self._client.put_many(dated_prices(month))
        return TimedWrite(begun_ns, monotonic_ns())

    # Reading.

    def _show_prices(self, gap: WriteGap) -> None:
        leader = self._leader()
        self._console.print(
            f"New leader {leader}. A write succeeded {gap.gap_ms:.0f} ms after the kill;"
            f" the longest time without an acknowledgement was {gap.longest_ms:.0f} ms."
        )
        table = Table(title="Latest prices, each read from a different follower (linearizable)")
        for column in ("symbol", "price", "read from", "revision"):
            table.add_column(column)
        followers = [node for node in self._nodes if node.name not in (leader, gap.killed)]
        for node, symbol in zip(followers * 2, self._days[-1].prices, strict=False):
            with self._client_of([node]) as client:
                latest = client.entry(LATEST_PREFIX + symbol)
            table.add_row(symbol, latest.value, node.name, str(latest.revision))
        self._console.print(table)

    def _verify_desk(self, desk: Desk) -> bool:
        """Compare the mirror with the file, and the tape and the positions with the strategy's own records."""
        self._console.print(
            f"The strategy read its mirror {desk.reads:,} times; {desk.refused_reads:,} of those reads were refused,"
            " because the quotes might have been too old."
        )
        count = len(desk.numbers)
        stored = [int(entry.key.removeprefix(desk.tape)) for entry in self._client.scan(desk.tape, keys_only=True)]
        checks = {
            "The mirror does not contain the latest prices.": desk.quotes == self._days[-1].prices,
            "The tape has lost or repeated a trade.": desk.numbers == stored == [*range(1, count + 1)],
            "The booked positions differ from the strategy's trades.": desk.booked() == desk.traded,
        }
        failures = [failure for failure, holds in checks.items() if not holds]
        self._console.print(
            f"[red]{' '.join(failures)}"
            if failures
            else f"The tape contains trades 1 to {count:,}, each exactly once,"
            f" and all {len(desk.traded)} positions are correct."
        )
        return not failures

    def _wait_for_equal_digests(self) -> bool:
        """Wait until all nodes report the same digest at the same revision. Return False after CATCH_UP_MS.

        Their applied indexes may differ, because even an idle cluster appends entries while the digests are computed.
        """
        deadline_ns = deadline_after_ms(CATCH_UP_MS)
        digests: list[dict[str, Any]] = []
        while ms_until(deadline_ns) > 0:
            try:
                digests = [self._admin_of([node]).digest() for node in self._nodes]
            except Unavailable:
                digests = []
            if digests and len({(d["revision"], d["digest"]) for d in digests}) == 1:
                same = digests[0]
                self._console.print(
                    f"All {len(self._nodes)} nodes hold the same {same['keys']:,} keys: digest {same['digest'][:16]}…"
                    f" at revision {same['revision']:,}."
                )
                return True
            sleep_ms(PAUSE_MS)
        self._console.print(f"[red]The nodes do not hold the same data: {digests}")
        return False

    def _verify(self) -> set[str]:
        """Read every price on every node, and compare with the file. Returns the keys that differ."""
        expected = dated_prices(self._days) | self._days[-1].quotes()
        wrong: set[str] = set()
        for node in self._nodes:
            with self._client_of([node]) as client:
                scans = itertools.chain(client.scan(PREFIX, read="stale"), client.scan(LATEST_PREFIX, read="stale"))
                prices = self._with_progress(f"verifying {node.name}", scans, len(expected))
                found = {entry.key: entry.value for entry in prices}
            wrong |= {key for key, price in expected.items() if found.get(key) != price}
        if wrong:
            some = sorted(wrong)[:5]
            self._console.print(f"[red]{len(wrong):,} of {len(expected):,} prices are missing or wrong, such as {some}")
        else:
            days = len(expected) - len(self._days[-1].prices)
            self._console.print(
                f"All {days:,} prices are present on every node; the latest are from {self._days[-1].date}."
            )
        return wrong

    def _leader(self) -> str:
        """Return the name of the leader. Raises Unavailable if there is none for GIVE_UP_MS."""
        deadline_ns = deadline_after_ms(GIVE_UP_MS)
        while True:
            try:
                leader = self._admin_of(self._nodes).members()["leader"]
                return next(node.name for node in self._nodes if node.id == leader)
            except Unavailable:
                if ms_until(deadline_ns) < 0:
                    raise
            sleep_ms(PAUSE_MS)

    def _with_progress(self, title: str, work: Iterable[T], total: int) -> Iterator[T]:
        """Iterate over `work` while showing a progress bar."""
        return iter(track(work, title, total, console=self._console))

    def _client_of(self, nodes: Sequence[NodeAddress]) -> Client[str]:
        security = self._config.security
        return Client(
            [self._config.url_of(node) for node in nodes],
            codec=TEXT,
            timeout_s=GIVE_UP_MS / 1000,
            token=tokens.find(security.token_file),
            cacert=security.ca_file or None,
            cert=None if security.client_certs == "none" else security.cert_of(CALLER),
        )

    def _admin_of(self, nodes: Sequence[NodeAddress]) -> ClusterAdmin:
        security = self._config.security
        addresses = [(node.host, node.http_port) for node in nodes]
        token = tokens.find(security.token_file)
        return ClusterAdmin(addresses, timeout_s=GIVE_UP_MS / 1000, trust=trust_of(security), token=token)
