"""A headless Chromium for tests: import the fixtures `browser` and `watched_page` into a conftest."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from dataclasses import dataclass, field

import pytest
from playwright.sync_api import Browser, ConsoleMessage, Page, TimeoutError, sync_playwright

from tests.monitor.waiting import eventually
from tests.processes import PATIENCE_S

NAMES = ("chromium", "chromium-browser", "google-chrome")
FLAGS = [
    "--headless",
    "--no-sandbox",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
]


@dataclass
class WatchedPage:
    """A browser page, with a record of its console errors and uncaught exceptions."""

    page: Page
    errors: list[str] = field(default_factory=list)

    def text(self, selector: str) -> str:
        """Return the visible text at `selector`, with no-break spaces replaced by ordinary ones."""
        shown = self.page.locator(selector).inner_text()
        return shown.replace("\u202f", " ").replace("\u00a0", " ")

    def wait_for_text(self, selector: str, part: str) -> None:
        """Wait until the text at `selector` contains `part`. On timeout, fail and report the actual text."""
        script = """([selector, part]) => {
            const shown = document.querySelector(selector)?.innerText ?? "";
            return shown.replace(/[\\u202f\\u00a0]/g, " ").includes(part);
        }"""
        try:
            self.page.wait_for_function(script, arg=[selector, part], timeout=PATIENCE_S * 1000, polling=50)
        except TimeoutError as error:
            raise AssertionError(f"{selector} does not say {part!r} but {self.text(selector)!r}") from error

    def copy(self, selector: str) -> None:
        """Click the first button at `selector` until it shows "Copied". That label lasts only two seconds, so it is
        easy to miss.
        """
        button = self.page.locator(selector).first

        def is_copied() -> bool:
            button.click()
            return "Copied" in button.inner_text()

        eventually(f"{selector} says that it has copied", is_copied)


@pytest.fixture
def browser() -> Iterator[Browser]:
    """Yield a Chromium instance. If none is installed, skip the test with installation instructions."""
    path = next((found for name in NAMES if (found := shutil.which(name))), None)
    if path is None:
        pytest.skip("NO CHROMIUM, the page is NOT tested: install Debian's with `apt-get install chromium`")
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=path, args=FLAGS)
        yield browser
        browser.close()


@pytest.fixture
def watched_page(browser: Browser) -> Iterator[WatchedPage]:
    """Yield a page in a fresh browser profile, with a desktop-sized viewport and the UTC time zone."""
    context = browser.new_context(viewport={"width": 1440, "height": 900}, timezone_id="UTC", locale="en-GB")
    context.set_default_timeout(PATIENCE_S * 1000)
    watched = WatchedPage(context.new_page())

    def note(message: ConsoleMessage) -> None:
        if message.type == "error":
            watched.errors.append(f"{message.text} ({message.location.get('url', '')})")

    watched.page.on("console", note)
    watched.page.on("pageerror", lambda error: watched.errors.append(str(error)))
    yield watched
    context.close()
