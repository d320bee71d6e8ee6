"""Tests the Prometheus and Grafana files in packaging/monitoring: promtool accepts them, and every name in them
exists.
"""

from __future__ import annotations

import json
import re
import shutil
import ssl
import subprocess
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml
from prometheus_client.parser import text_string_to_metric_families

from bench.harness.cluster import LocalCluster
from bench.harness.ports import free_ports
from tests.certificates import made_certificates
from tests.documentation.pages import text_of
from tests.documentation.test_pages import anchors
from tests.processes import wait_until
from vaultdb.net import tokens

PROJECT = Path(__file__).parents[2]
FILES = PROJECT / "packaging" / "monitoring"
UNIT_TESTS = sorted((Path(__file__).parent / "monitoring").glob("*_test.yml"))
RULES: list[dict[str, Any]] = [
    rule
    for group in yaml.safe_load((FILES / "alerts.yml").read_text(encoding="utf-8"))["groups"]
    for rule in group["rules"]
]
BOARD: dict[str, Any] = json.loads((FILES / "grafana.json").read_text(encoding="utf-8"))
QUERIES = [target["expr"] for panel in BOARD["panels"] for target in panel.get("targets", ())]
ONLY_TOGETHER = {"split", "states_differ", "no_token", "node_silent", "node_unreached", "no_report"}
"""The findings that one node cannot report, because they need the statuses of several nodes or an outside observer."""
needs_promtool = pytest.mark.skipif(
    shutil.which("promtool") is None, reason="NOT TESTED: promtool not found (apt install prometheus)"
)


def promtool(*arguments: str | Path) -> None:
    done = subprocess.run(["promtool", *arguments], capture_output=True, text=True, timeout=300)
    assert done.returncode == 0, done.stdout + done.stderr


def documented() -> dict[str, set[str]]:
    """Return the documented severities of each finding, by its code."""
    rows = re.findall(
        r"^\| `(\w+)` \| ((?:critical|warning|info)[a-z, ]*) \|", text_of("docs/operating/health.md"), re.MULTILINE
    )
    return {code: set(severities.split(", ")) for code, severities in rows}


@pytest.mark.long
@needs_promtool
def test_prometheus_accepts_the_configurations(tmp_path: Path) -> None:
    shutil.copytree(FILES, tmp_path, dirs_exist_ok=True)
    made_certificates(tmp_path)
    (tmp_path / "scraper.token").write_text("token")
    promtool("check", "config", tmp_path / "prometheus.yml", tmp_path / "prometheus-secure.yml")


@pytest.mark.long
@needs_promtool
@pytest.mark.parametrize("path", UNIT_TESTS, ids=lambda path: path.stem)
def test_alerts_fire_when_they_should(path: Path) -> None:
    promtool("test", "rules", path)


def test_each_alert_has_a_test_that_fires_it() -> None:
    expected = "\n".join(path.read_text(encoding="utf-8") for path in UNIT_TESTS)
    assert {rule["alert"] for rule in RULES} == set(re.findall(r"VaultDB\w+", expected))


@pytest.mark.long
@needs_promtool
def test_prometheus_accepts_the_dashboard_queries(tmp_path: Path) -> None:
    rules = [
        {"record": f"query:{number}", "expr": query.replace("$__rate_interval", "1m")}
        for number, query in enumerate(QUERIES)
    ]
    (tmp_path / "board.yml").write_text(yaml.safe_dump({"groups": [{"name": "board", "rules": rules}]}))
    promtool("check", "rules", tmp_path / "board.yml")


def test_alerts_match_the_documented_findings() -> None:
    severities: dict[str, set[str]] = {}
    for rule in RULES:
        found = re.search(r'vaultdb_finding\{code="(\w+)"', rule["expr"])
        code = found[1] if found else rule["labels"].get("code")
        if code is not None:
            severities.setdefault(code, set()).add(rule["labels"]["severity"])
    findings = {code: alerting for code, found in documented().items() if (alerting := found - {"info"})}
    assert findings.keys() - severities.keys() == ONLY_TOGETHER
    assert {code: found - {"info"} for code, found in severities.items()} == {
        code: findings[code] for code in severities
    }


@pytest.mark.parametrize("rule", RULES, ids=lambda rule: rule["alert"])
def test_each_alert_links_to_a_help_page(rule: dict[str, Any]) -> None:
    place, _, anchor = rule["annotations"]["runbook_url"].partition("#")
    page = place.removeprefix("file:///usr/share/doc/vaultdb/")
    assert (PROJECT / page).is_file()
    assert not anchor or anchor in anchors(page)
    assert rule["annotations"]["summary"]


@pytest.fixture(scope="module")
def keys(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return a directory with the files of packaging/monitoring and a token. The `node` fixture adds certificates."""
    directory: Path = tmp_path_factory.mktemp("keys")
    shutil.copytree(FILES, directory, dirs_exist_ok=True)
    (directory / "scraper.token").write_text(tokens.generate())
    return directory


@pytest.fixture(scope="module")
def node(keys: Path) -> Iterator[LocalCluster]:
    """Yield a single node that uses TLS and requires tokens."""
    token = (keys / "scraper.token").read_text()
    with tokens.new_file(keys / "root.token") as kept:
        kept.write(token)
    settings = {f"security.{name}": path for name, path in made_certificates(keys).items()}
    settings |= {"security.root_token_sha256": tokens.digest_of(token), "security.tokens": "true"}
    with LocalCluster(1, settings=settings | {"security.token_file": f"{keys}/root.token"}) as running:
        yield running


@pytest.mark.system
@pytest.mark.long
@pytest.mark.ci
def test_a_node_exports_every_referenced_metric(node: LocalCluster, keys: Path) -> None:
    """The labels that the queries select must exist too, except on metrics that a healthy node does not export."""
    request = urllib.request.Request(
        f"https://127.0.0.1:{node.base_port}/metrics",
        headers={"Authorization": f"Bearer {(keys / 'scraper.token').read_text()}"},
    )
    trust = ssl.create_default_context(cafile=keys / "ca.crt")

    def scrape() -> str:
        with urllib.request.urlopen(request, context=trust) as reply:
            text: str = reply.read().decode()
        return text

    wait_until(lambda: "vaultdb_certificate_end_seconds" in scrape(), "the node has looked at its certificate")
    families = list(text_string_to_metric_families(scrape()))
    kinds = {"counter": ("_total",), "histogram": ("_bucket", "_count", "_sum")}
    names = {family.name + end for family in families for end in kinds.get(family.type, ("",))}
    labels = {
        (sample.name, *label) for family in families for sample in family.samples for label in sample.labels.items()
    }
    queries = "\n".join([*QUERIES, *(rule["expr"] for rule in RULES)])
    assert set(re.findall(r"vaultdb_\w+", queries)) - names == set()
    chosen = {
        (name, *label)
        for name, selector in re.findall(r"(vaultdb_\w+)\{(.*?)\}", queries)
        for label in re.findall(r'(\w+)="([^"]*)"', selector)
        if label[0] != "job" and name != "vaultdb_finding"
    }
    assert chosen
    assert chosen <= labels


@pytest.mark.long
@pytest.mark.system
@pytest.mark.skipif(
    shutil.which("prometheus") is None, reason="NOT TESTED: prometheus not found (apt install prometheus)"
)
def test_prometheus_reaches_a_secure_node(node: LocalCluster, keys: Path) -> None:
    """Uses the shipped configuration, with only the targets changed."""
    text = (FILES / "prometheus-secure.yml").read_text(encoding="utf-8")
    text, changed = re.subn(r"targets: \[.*\]", f'targets: ["127.0.0.1:{node.base_port}"]', text)
    assert changed == 1
    (keys / "prometheus.yml").write_text(text)
    port = free_ports(1)
    arguments = ["--config.file=prometheus.yml", "--storage.tsdb.path=data", f"--web.listen-address=127.0.0.1:{port}"]

    def has_scraped() -> bool:
        try:
            with urllib.request.urlopen(f"http://127.0.0.1:{port}/api/v1/query?query=vaultdb_ready") as reply:
                result = json.load(reply)["data"]["result"]
        except OSError:
            return False
        return [found["value"][1] for found in result] == ["1"]

    with (keys / "prometheus.log").open("w") as log:
        server = subprocess.Popen(["prometheus", *arguments], cwd=keys, stdout=log, stderr=log)
    try:
        wait_until(has_scraped, "Prometheus has scraped the node")
    finally:
        server.kill()
        server.wait()
