"""A headless Chromium for tests: import the fixtures `browser` and `watched_page` into a conftest."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from dataclasses import dataclass, field

import pytest
from axe_playwright_python.base import AXE_SCRIPT, AxeResults
from playwright.sync_api import Browser, ConsoleMessage, Page, TimeoutError, sync_playwright

from tests.monitor.waiting import eventually
from tests.processes import PATIENCE_S

NAMES = ("chromium", "chromium-browser", "google-chrome")
_DISABLED_FEATURES = (
    # These start renderers for each window that no test uses, and cost more than the page itself.
    "WebUIOmniboxPopup,WebUIOmniboxAimPopup,WebUIOmniboxFullPopup,InitialWebUI,WebUIReloadButton,PreloadTopChromeWebUI,"
    "SpareRendererForSitePerProcess,"
    # Playwright disables these, but Chromium reads only the last list that it is given.
    "AvoidUnnecessaryBeforeUnloadCheckSync,DestroyProfileOnBrowserClose,HttpsUpgrades,HttpsFirstBalancedModeAutoEnable,"
    "LensOverlay,MediaRouter,PaintHolding,ThirdPartyStoragePartitioning,AvoidCorsURLLoaderRestartOnRedirect,"
    "OptimizationHints,NetworkTimeServiceQuerying,AimEnabled,PreconnectToSearch"
)
FLAGS = [
    "--headless",
    "--no-sandbox",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    f"--disable-features={_DISABLED_FEATURES}",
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

    def assert_accessible(self, what: str = "the page") -> None:
        """Fail if axe-core finds a violation. It is loaded once per document, because that is slow."""
        if not self.page.evaluate("() => 'axe' in window"):
            self.page.evaluate(AXE_SCRIPT)
        found = self.page.evaluate("async () => (await axe.run({resultTypes: ['violations']})).violations")
        assert not found, f"{what}: {AxeResults({'violations': found}).generate_report()}"

    def copy(self, selector: str) -> None:
        """Click the first button at `selector` until it shows "Copied". That label lasts only two seconds, so it is
        easy to miss.
        """
        button = self.page.locator(selector).first

        def is_copied() -> bool:
            button.click()
            return "Copied" in button.inner_text()

        eventually(f"{selector} says that it has copied", is_copied)


def chromium() -> Iterator[Browser]:
    """Yield a Chromium instance. If none is installed, skip the test with installation instructions."""
    path = next((found for name in NAMES if (found := shutil.which(name))), None)
    if path is None:
        pytest.skip("NO CHROMIUM, the page is NOT tested: install Debian's with `apt-get install chromium`")
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=path, args=FLAGS)
        yield browser
        browser.close()


@pytest.fixture
def browser() -> Iterator[Browser]:
    yield from chromium()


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
