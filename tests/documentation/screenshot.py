"""Takes the README's screenshot of the monitor on a real cluster: `python -m tests.documentation.screenshot`."""

from __future__ import annotations

import shutil
import subprocess

from playwright.sync_api import sync_playwright

from bench.harness.cluster import LocalCluster
from tests.documentation.pages import PROJECT
from tests.monitor.browser import FLAGS

SCREENSHOT = PROJECT / "docs" / "getting-started" / "monitor.png"


def main() -> None:
    with LocalCluster(5) as cluster, sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"), args=FLAGS)
        page = browser.new_page(viewport={"width": 1280, "height": 720})
        cluster.wait_for_monitor()
        page.goto(f"http://{cluster.host}:{cluster.monitor_port}")
        load = subprocess.Popen(cluster.command("bench", "mixed", "--rate", "300", "--seconds", "45"))
        page.wait_for_timeout(40_000)
        page.screenshot(path=SCREENSHOT)
        load.wait()


if __name__ == "__main__":
    main()
