"""Tests of the monitor's Keys page, using a real browser and a real node."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from bench.harness.cluster import LocalCluster
from tests.monitor.browser import WatchedPage
from tests.monitor.process import MonitorProcess
from tests.monitor.waiting import eventually
from vaultdb import Client
from vaultdb.files.redis_client import RedisAddress, RedisClient
from vaultdb.net import tokens
from vaultdb.testing.real_node import RealNode

pytestmark = pytest.mark.system

ROOT_TOKEN = tokens.generate()
MARKUP = '<img src="/x" onerror="document.title=1"><b>bold</b>'
ODD = f"odd/{MARKUP}/../?a=b#c%2F&+ \u202egpj.exe\x00\x1b[31m"
SHOWN = f"odd/{MARKUP}/../?a=b#c%2F&+ \\u{{202e}}gpj.exe\\u{{0}}\\u{{1b}}[31m"


class KeysCluster:
    """A cluster that requires tokens and allows writes from the monitor, and a user who may read `odd/` and `orders/`
    and write `orders/`.
    """

    def __init__(self, cluster: LocalCluster) -> None:
        cluster.wait_for_monitor()
        self.url = f"http://127.0.0.1:{cluster.monitor_port}"
        self.client = Client(f"http://127.0.0.1:{cluster.base_port}", token=ROOT_TOKEN)
        self.redis = RedisAddress("127.0.0.1", cluster.ports(0)["native"], password=ROOT_TOKEN)
        rights = {"name": "desk", "read": ["odd/", "orders/"], "write": ["orders/"], "may": ["metrics"]}
        headers = {"Authorization": f"Bearer {ROOT_TOKEN}"}
        reply = cluster.request(0, "POST", "/auth/tokens", json.dumps(rights).encode(), headers)
        self.token = reply.json["token"]

    def open(self, watched: WatchedPage, place: str = "", token: str = "") -> None:
        watched.page.goto(f"{self.url}/#/keys{place}")
        self.log_in(watched, token)

    def log_in(self, watched: WatchedPage, token: str = "") -> None:
        """Submit the token until it has been checked. The monitor returns 503 if the node takes more than a second to
        check it.
        """

        def is_checked() -> bool:
            watched.page.fill("#login-token", token or self.token)
            with watched.page.expect_response("**/api/login") as login:
                watched.page.press("#login-token", "Enter")
            return login.value.status != 503

        eventually("the token is checked", is_checked)


@pytest.fixture(scope="module")
def keys_cluster() -> Iterator[KeysCluster]:
    settings = {
        "security.root_token_sha256": tokens.digest_of(ROOT_TOKEN),
        "security.tokens": "true",
        "monitor.writes": "true",
    }
    cluster = LocalCluster(1, settings=settings)
    file = cluster.directory / "root.token"
    with tokens.new_file(file) as kept:
        kept.write(ROOT_TOKEN)
    cluster._settings += ["--set", f"security.token_file={file}"]
    with cluster:
        found = KeysCluster(cluster)
        with found.client:
            yield found


def choose(watched: WatchedPage, name: str) -> None:
    watched.page.get_by_role("link", name=name, exact=True).click()
    watched.wait_for_text(".key-name", name)
    watched.page.wait_for_selector(".key-value")


def test_keys_are_listed_in_pages(keys_cluster: KeysCluster, watched_page: WatchedPage) -> None:
    """Promise: paging forwards and backwards neither skips nor repeats a key, even if the keys at a page boundary are
    not UTF-8.
    """
    page = watched_page.page
    names = [f"pages/{i:03}" for i in range(120)]
    keys_cluster.client.put_many(dict.fromkeys(names, b"1"))
    with RedisClient(keys_cluster.redis) as redis:
        for i in range(55):
            redis.execute("SET", b"pages/039\xff%02d" % i, "binary")
    rows = page.locator(".keys-list tbody th")

    def turn(button: str, first: str) -> list[str]:
        page.get_by_role("button", name=button).click()
        watched_page.wait_for_text(".keys-list tbody th", first)
        return rows.all_inner_texts()

    keys_cluster.open(watched_page, "?prefix=pages/", ROOT_TOKEN)
    watched_page.wait_for_text(".keys-list tbody th", "pages/000")
    found = first = rows.all_inner_texts()
    assert len(first) == 40  # the next page must start after a key that can be written in a URL
    binary = b"pages/039\xff".hex(" ")
    found = found + turn("Next", f"{binary} 30 30") + turn("Next", f"{binary} 35 30")
    while len(found) < 175:
        found += turn("Next", f"pages/{len(found) - 55:03}")
    assert found == [*names[:40], *((b"pages/039\xff%02d" % i).hex(" ") for i in range(55)), *names[40:]]
    assert page.get_by_role("button", name="Next").is_disabled()
    while page.get_by_role("button", name="Previous").is_enabled():
        before = rows.first.inner_text()
        page.get_by_role("button", name="Previous").click()
        page.wait_for_function(
            "first => (document.querySelector('.keys-list tbody th')?.innerText ?? first) !== first", arg=before
        )
    assert rows.all_inner_texts() == first


def test_own_keys_come_first_and_folders_can_be_sorted(keys_cluster: KeysCluster, watched_page: WatchedPage) -> None:
    page, own = watched_page.page, ["own/b", "own/d", "own/z"]
    nested = ["own/a/1", *(f"own/c/{number:02}" for number in range(60)), "own/e:1", "own/e:2"]
    keys_cluster.client.put_many(dict.fromkeys(own + nested, b"1"))
    keys_cluster.open(watched_page, "?prefix=own/", ROOT_TOKEN)
    watched_page.wait_for_text(".keys-list tbody", "own/z")
    rows, folders = page.locator(".keys-list tbody th"), page.locator(".folders tbody th")
    assert folders.all_inner_texts() == ["own/c/", "own/e:", "own/a/"]
    page.get_by_role("button", name="Sort by name").click()
    assert folders.all_inner_texts() == ["own/a/", "own/c/", "own/e:"]
    first = rows.all_inner_texts()
    page.get_by_role("button", name="Next").click()
    watched_page.wait_for_text(".keys-list tbody", "own/e:2")
    assert first + rows.all_inner_texts() == own + nested


def test_text_is_shown_unchanged_below_a_proxy_path(keys_cluster: KeysCluster, watched_page: WatchedPage) -> None:
    page, base = watched_page.page, f"{keys_cluster.url}/vaultdb/"
    urls: list[str] = []
    page.on("request", lambda request: urls.append(request.url))
    page.route(f"{base}**", lambda route: route.continue_(url=route.request.url.replace("/vaultdb/", "/")))
    keys_cluster.client.put_many({"text/AAPL  261218C ": "Société   Å".encode(), "text/b": ("x" + "😀" * 100).encode()})
    page.goto(f"{base}#/keys?prefix=text/")
    keys_cluster.log_in(watched_page, ROOT_TOKEN)
    watched_page.wait_for_text(".keys-list tbody", "Société")
    cells = page.locator(".keys-list tbody bdi").all_inner_texts()
    assert cells == ["text/AAPL  261218C\\u{20}", "Société   Å", "text/b", "x" + "😀" * 99 + "…"]
    assert [url for url in urls if not url.startswith(base)] == []


def test_collections_show_their_elements(keys_cluster: KeysCluster, watched_page: WatchedPage) -> None:
    page, binary = watched_page.page, b"\xff\x00"
    with RedisClient(keys_cluster.redis) as redis:
        redis.execute("RPUSH", "types/list", MARKUP, binary, *range(2, 60))
        redis.execute("SADD", "types/set", MARKUP, binary, "")
        redis.execute("ZADD", "types/sorted set", "1.5", MARKUP, "inf", binary)
        redis.execute("HSET", "types/hash", MARKUP, binary, "large", "x" * 2**20)
        for number in range(3):
            redis.execute("XADD", "types/stream", "*", "price", number, MARKUP, binary)
        redis.execute("XGROUP", "CREATE", "types/stream", MARKUP, 0)
        redis.execute("XREADGROUP", "GROUP", MARKUP, "c", "COUNT", 1, "STREAMS", "types/stream", ">")
        keys_cluster.open(watched_page, "?prefix=types/", ROOT_TOKEN)
        for kind, length in ("set", 3), ("sorted set", 2), ("hash", 2), ("stream", 3), ("list", 60):
            page.locator(".keys-list").get_by_role("link", name=f"types/{kind}", exact=True).click()
            watched_page.wait_for_text("[data-fact=Type]", kind)
            page.get_by_role("button", name="ff 00").first.wait_for()
            page.locator(".key-elements").get_by_role("button", name=MARKUP).first.click()
            assert page.inner_text(".key-collection .key-value") == MARKUP
            assert page.inner_text("[data-fact=Length]") == str(length)
            assert f"{kind} of {length}" in page.inner_text(".keys-list")
            assert page.locator(".key-collection :is(img, b)").count() == 0
            assert not page.get_by_role("button", name="Edit …").is_visible()
            if kind == "stream":
                assert page.locator(".key-groups tbody tr > *").all_inner_texts() == [MARKUP, "1", "1", "2"]
                watched_page.assert_accessible()
        for button, shown in ("Later", "26 to 50"), ("Last", "36 to 60"):
            page.get_by_role("button", name=button, exact=True).click()
            page.get_by_text(shown).wait_for()
        redis.execute("LTRIM", "types/list", 30, -1)
        page.get_by_text("6 to 30").wait_for()
        assert page.locator(".key-elements .element").all_inner_texts() == [*map(str, range(35, 60))]


def test_each_value_is_shown_as_it_is(keys_cluster: KeysCluster, watched_page: WatchedPage, tmp_path: Path) -> None:
    """Promise: any text is displayed literally, JSON numbers keep all their digits, and a truncated value can be
    downloaded in full.
    """
    page = watched_page.page
    keys_cluster.client.put(ODD, f"{MARKUP}\u202e\n".encode())
    keys_cluster.client.put("odd/binary", b"\x00\xffab")
    keys_cluster.client.put("odd/document", b'{"id":12345678901234567890,"legs":[1.0,{}]}')
    keys_cluster.client.put("odd/large", large := b"0123456789" * 100_000)
    keys_cluster.client.put("odd/passing", b"1", ttl_s=3600)
    keys_cluster.client.put("odd/" + "x" * 4092, b"long")
    keys_cluster.open(watched_page)
    page.get_by_role("link", name="odd/", exact=True).click()

    choose(watched_page, SHOWN)
    assert watched_page.text(".key-value") == f"{MARKUP}\\u{{202e}}\n"
    assert page.locator("main b, main img").count() == 0
    choose(watched_page, "odd/binary")
    assert watched_page.text(".key-value") == "000000  00 ff 61 62              ··ab"
    choose(watched_page, "odd/document")
    indented = '{\n  "id": 12345678901234567890,\n  "legs": [\n    1.0,\n    {}\n  ]\n}'
    assert watched_page.text(".key-value") == indented
    page.locator(".keys-chosen label", has_text="Text").click()
    assert watched_page.text(".key-value") == '{"id":12345678901234567890,"legs":[1.0,{}]}'
    choose(watched_page, "odd/passing")
    watched_page.wait_for_text("[data-fact=Expires]", "in 59 min")

    choose(watched_page, "odd/large")
    assert len(watched_page.text(".key-value")) == 65_536
    assert "Only the beginning of 1.0 MB is shown." in watched_page.text(".keys-chosen")
    with page.expect_download() as downloading:
        page.get_by_role("button", name="Download").click()
    downloading.value.save_as(tmp_path / "value")
    assert downloading.value.suggested_filename == "large"
    assert (tmp_path / "value").read_bytes() == large

    keys_cluster.client.put("odd/document", b"2")
    keys_cluster.client.delete("odd/document")
    page.goto(f"{keys_cluster.url}/#/keys?prefix=odd/&key=odd/document")
    watched_page.wait_for_text(".key-note", 'there is no key "odd/document"')
    page.get_by_role("button", name="History").click()
    watched_page.wait_for_text(".key-history", "deleted")
    assert [row.split("\t")[-1].strip() for row in page.locator(".key-history tbody tr").all_inner_texts()][:2] == [
        "deleted",
        "2",
    ]


def test_a_restricted_user_starts_with_the_readable_prefixes(
    keys_cluster: KeysCluster, watched_page: WatchedPage
) -> None:
    page = watched_page.page
    keys_cluster.open(watched_page)
    watched_page.wait_for_text(".keys-state", "Choose a prefix")
    assert page.locator(".keys-rights a").all_inner_texts() == ["odd/", "orders/"]
    assert page.locator("#keys-view [data-fault]").count() == 0
    page.goto(f"{keys_cluster.url}/#/keys?prefix=pages/")
    watched_page.wait_for_text(".keys-state[data-fault]", "this token")


def test_searches_and_backlogs_need_the_right_to_read(keys_cluster: KeysCluster, watched_page: WatchedPage) -> None:
    page = watched_page.page
    with RedisClient(keys_cluster.redis) as redis:
        for key in "orders/queue", "secret/queue":
            redis.execute("RPUSH", key, "job")
    keys_cluster.open(watched_page, "?prefix=orders/")
    watched_page.wait_for_text(".backlog", "orders/queue")
    for pattern, selector, shown in ("*/queue", ".keys-state", "Choose a prefix"), ("orders/q*", "tbody", "list of 1"):
        page.fill("#keys-prefix", pattern)
        page.press("#keys-prefix", "Enter")
        watched_page.wait_for_text(f".keys-list {selector}", shown)
    refused = ["keys?backlog=true", "keys?type=list", "keys?match=secret/*", "key/elements?key=secret/queue&group=g"]
    statuses = "targets => Promise.all(targets.map(async target => (await fetch(`/api/${target}`)).status))"
    assert page.evaluate(statuses, ["keys?match=orders/*", *refused]) == [200, 403, 403, 403, 403]


def test_the_page_shows_who_is_logged_in(keys_cluster: KeysCluster, watched_page: WatchedPage) -> None:
    page = watched_page.page
    page.route(re.compile("/api/key/token"), lambda route: route.fulfill(status=503), times=1)
    keys_cluster.open(watched_page, "?prefix=orders/")
    watched_page.wait_for_text("#user", "Logged in as desk")
    with page.expect_event("load"):
        page.click("#logout-button")
    keys_cluster.log_in(watched_page, ROOT_TOKEN)
    watched_page.wait_for_text("#user", "Logged in as root")


def test_a_late_refusal_does_not_undo_a_login(keys_cluster: KeysCluster, watched_page: WatchedPage) -> None:
    page = watched_page.page
    page.goto(keys_cluster.url)
    page.wait_for_selector("#login[open]")
    login_prompts = """async (logsIn) => {
        const { MonitorLink } = await import("/link.js");
        let prompts = 0;
        const link = new MonitorLink(() => {}, () => (prompts += 1));
        let poll;
        window.setInterval = (action) => (poll = action);
        window.EventSource = class { static CLOSED = 2; readyState = 2; close() {} };
        window.fetch = async () => ({ status: 401 });
        performance.now = () => 60000;
        link.start();
        poll();
        if (logsIn) link.reopen();
        await new Promise((resolve) => setTimeout(resolve));
        return prompts;
    }"""
    assert [page.evaluate(login_prompts, logs_in) for logs_in in (False, True)] == [1, 0]


def test_a_long_revision_stays_on_one_line(keys_cluster: KeysCluster, watched_page: WatchedPage) -> None:
    page, revision = watched_page.page, 123_000_004_711
    row = {"key": "orders/4", "value": "buy " * 50, "revision": revision, "time": "2026-01-02T03:04:05Z", "by": "desk"}
    reply = {"keys": [row], "changes": [row], "purges": [], "more": False, "revision": revision}
    page.route(re.compile(r"/api/(keys|key/history)\?"), lambda route: route.fulfill(json=reply))
    keys_cluster.client.put("orders/4", b"buy")
    page.goto(keys_cluster.url)
    keys_cluster.log_in(watched_page)
    watched_page.wait_for_text("#user", "desk")
    page.goto(f"{keys_cluster.url}/#/keys?prefix=orders/4")
    choose(watched_page, "orders/4")
    page.get_by_role("button", name="History").click()
    fits = """element => {
        const range = document.createRange();
        range.selectNodeContents(element);
        const lines = range.getClientRects();
        return lines.length === 1 && lines[0].right <= element.closest("th, td").getBoundingClientRect().right;
    }"""
    for width in (1440, 360):
        page.set_viewport_size({"width": width, "height": 800})
        for selector in (".keys-list td:last-child", ".key-history tbody button"):
            watched_page.wait_for_text(selector, "123 000 004 711")
            assert page.locator(selector).evaluate(fits), (selector, width)


def test_the_history_shows_when_and_by_whom_a_key_was_purged(
    keys_cluster: KeysCluster, watched_page: WatchedPage
) -> None:
    keys_cluster.client.put("odd/password", b"leaked")
    keys_cluster.client.put("odd/password", b"changed")
    keys_cluster.client.purge("odd/password")
    (purge,) = keys_cluster.client.history("odd/password").purges
    assert purge.time is not None
    keys_cluster.open(watched_page, "?prefix=odd/password")
    choose(watched_page, "odd/password")
    watched_page.page.get_by_role("button", name="History").click()
    watched_page.wait_for_text(".key-history", "changed")
    watched_page.wait_for_text(".key-history td:nth-child(3)", "root")
    shown = watched_page.text(".keys-chosen")
    assert re.search(rf"Earlier values were purged at {purge.time:%Y-%m-%d %H:%M:%S}.* by root\.", shown), shown
    assert "leaked" not in shown


def test_edits_are_conditional_on_the_displayed_revision(keys_cluster: KeysCluster, watched_page: WatchedPage) -> None:
    """Promise: users cannot overwrite or delete a value that they have not seen, and every deletion must be
    confirmed.
    """
    page, client = watched_page.page, keys_cluster.client
    client.delete_range("orders/")
    client.put("orders/1", b"old", ttl_s=3600)
    keys_cluster.open(watched_page, "?prefix=orders/")
    choose(watched_page, "orders/1")

    page.get_by_role("button", name="Edit").click()
    page.keyboard.type("t")  # must not trigger the keyboard shortcut
    page.fill("#key-value", "mine")
    client.put("orders/1", b"theirs", ttl_s=3600)
    page.get_by_role("button", name="Save").click()
    watched_page.wait_for_text(".key-note", "Your change was not applied, because the key has changed")
    page.wait_for_selector(".keys-chosen h3 >> text=Now")
    assert page.locator(".key-value").all_inner_texts() == ["old", "theirs"]
    assert client.get("orders/1") == b"theirs"
    assert page.input_value("#key-value") == "mine"
    page.get_by_role("button", name="Save").click()
    watched_page.wait_for_text(".keys-state", "The key was changed.")
    assert client.get("orders/1") == b"mine"
    watched_page.wait_for_text("[data-fact=Expires]", "in 59 min")

    page.get_by_role("button", name="Delete").click()
    page.keyboard.press("Enter")  # the focus is on Cancel
    page.wait_for_selector("dialog[open]", state="detached")
    assert client.get("orders/1") == b"mine"
    page.get_by_role("button", name="Delete").click()
    client.put("orders/1", b"newer")
    page.locator("dialog[open]").get_by_role("button", name="Delete").click()
    watched_page.wait_for_text(".key-note", "Your change was not applied, because the key has changed")
    assert client.get("orders/1") == b"newer"
    page.wait_for_selector(".keys-chosen dialog", state="detached")
    page.get_by_role("button", name="Delete").click()
    page.locator("dialog[open]").get_by_role("button", name="Delete").click()
    watched_page.wait_for_text(".keys-state", "The key was deleted. No keys found.")
    assert client.get("orders/1") is None

    client.put("odd/foreign", b"1")
    page.goto(f"{keys_cluster.url}/#/keys?prefix=odd/foreign&key=odd/foreign")
    page.get_by_role("button", name="Delete").click()
    page.locator("dialog[open]").get_by_role("button", name="Delete").click()
    watched_page.wait_for_text(".key-note", "this token has no write access")


def test_the_keys_page_is_accessible(keys_cluster: KeysCluster, watched_page: WatchedPage) -> None:
    """Promise: the page works by keyboard, on phones and in dark mode, and axe-core finds no violations."""
    page = watched_page.page
    keys_cluster.client.put("orders/2", b'{"a": 1}')
    keys_cluster.client.put("orders/" + "long" * 1000, b"v" * 1000)
    page.goto(keys_cluster.url)
    keys_cluster.log_in(watched_page)
    watched_page.wait_for_text("#headline-text", "Serving")
    page.keyboard.press("k")
    page.wait_for_selector("#keys-prefix")
    page.locator("#keys-prefix").focus()
    page.keyboard.type("orders/")
    page.keyboard.press("Enter")
    watched_page.wait_for_text(".keys-list tbody", "orders/2")
    page.get_by_role("link", name="orders/2").focus()
    page.keyboard.press("Enter")
    page.wait_for_selector(".key-value")
    assert page.evaluate("() => document.activeElement.innerText") == "orders/2"
    page.get_by_role("button", name="History").click()
    page.get_by_role("button", name="Edit").click()
    page.wait_for_selector(".key-history")
    for scheme, width in (("light", 1440), ("dark", 360)):
        page.emulate_media(color_scheme=scheme)  # type: ignore[arg-type]
        page.set_viewport_size({"width": width, "height": 800})
        watched_page.assert_accessible(f"{scheme} {width}")
        assert page.evaluate("() => document.documentElement.scrollWidth") <= width
    page.get_by_role("button", name="Delete").click()
    watched_page.assert_accessible()


def test_stale_reads_are_announced_only_while_they_work(keys_cluster: KeysCluster, watched_page: WatchedPage) -> None:
    page = watched_page.page
    keys_cluster.client.put("orders/3", b"1")
    page.route(re.compile("consistency=linearizable"), lambda route: route.fulfill(status=503))
    keys_cluster.open(watched_page, "?prefix=orders/3")
    watched_page.wait_for_text("#link-text", "stale")
    page.wait_for_selector(".folders")
    page.route(re.compile("consistency=stale"), lambda route: route.fulfill(status=503, json={"detail": "cut off"}))
    watched_page.wait_for_text(".keys-state", "cut off")
    page.wait_for_selector("#keys-stale", state="hidden")
    page.wait_for_selector(".folders", state="hidden")


def test_a_hot_key_that_is_not_utf8_has_no_link(keys_cluster: KeysCluster, watched_page: WatchedPage) -> None:
    page, rates = watched_page.page, {"reads_per_s": 80, "writes_per_s": 0}
    keys = [{"key": "a\\xff", "key_base64": "Yf8=", **rates}, {"key": "b\\xff", "key_base64": None, **rates}]
    empty: dict[str, list[object]] = {name: [] for name in ("nodes", "clients", "prefixes", "slow", "limits")}
    page.route(re.compile("/api/load"), lambda route: route.fulfill(json={**empty, "keys": keys, "missing": {}}))
    keys_cluster.open(watched_page)
    page.get_by_role("link", name="Load").click()
    watched_page.wait_for_text('table[aria-label="Hot keys"]', "a\\xff")
    assert page.locator('table[aria-label="Hot keys"] a').all_inner_texts() == ["b\\xff"]


def test_an_open_cluster_needs_no_token(free_port: int, watched_page: WatchedPage) -> None:
    """Promise: if the cluster requires no tokens, keys are shown without a login but cannot be changed."""
    with RealNode() as node, Client(node.address) as client:
        client.put("price", b"100.5")
        with MonitorProcess([int(node.address.rpartition(":")[2])], free_port) as monitor:
            watched_page.page.goto(monitor.url)
            watched_page.page.get_by_role("link", name="Keys").click()
            watched_page.wait_for_text(".keys-list tbody", "100.5")
            choose(watched_page, "price")
            watched_page.page.wait_for_selector("text=History")
            assert watched_page.page.get_by_role("button", name="Edit").count() == 0
            watched_page.wait_for_text(".keys-chosen", "Editing is off. To turn it on, set writes = true")
            assert watched_page.errors == []
