"""Takes the README's screenshot of the monitor on a real cluster: `python -m tests.documentation.screenshot`."""

from __future__ import annotations

import shutil
import subprocess
import time

from playwright.sync_api import sync_playwright

from bench.harness.cluster import LocalCluster
from tests.documentation.pages import PROJECT
from tests.monitor.browser import FLAGS

SCREENSHOT = PROJECT / "docs" / "getting-started" / "monitor.png"


def main() -> None:
    """Fill the charts with five minutes of load, during which the leader is killed and restarted."""
    with LocalCluster(5) as cluster, sync_playwright() as playwright:
        cluster.wait_for_monitor()
        load = cluster.command("bench", "--workload", "B", "--calls", "64", "--seconds", "330")
        with subprocess.Popen(load):
            time.sleep(190)
            leader = cluster.leader()
            cluster.kill(leader)
            time.sleep(30)
            cluster.restart(leader)
            time.sleep(80)
            browser = playwright.chromium.launch(executable_path=shutil.which("chromium"), args=FLAGS)
            page = browser.new_page(viewport={"width": 1280, "height": 1400})
            page.goto(f"http://{cluster.host}:{cluster.monitor_port}")
            page.wait_for_timeout(8_000)
            chart = page.locator("#charts > :not(.panel-head)").nth(5).bounding_box()
            bottom = chart["y"] + chart["height"] + 12
            page.screenshot(path=SCREENSHOT, clip={"x": 0, "y": 0, "width": 1280, "height": bottom})


if __name__ == "__main__":
    main()
