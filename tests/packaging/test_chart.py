"""Renders the Helm chart. test_kubernetes.py runs it."""

from __future__ import annotations

import dataclasses
import json
import re
import subprocess
from pathlib import Path
from typing import Any

import pytest
import yaml

import vaultdb
from tests.packaging.kubernetes.cluster import PATH, require
from vaultdb import config
from vaultdb.cluster import defaults

PROJECT = Path(__file__).parents[2]
CHART = PROJECT / "packaging" / "helm"
ROOT_HASH = {"VAULTDB_SECURITY__ROOT_TOKEN_SHA256": "0" * 64}


def helm(*arguments: str, values: dict[str, Any]) -> subprocess.CompletedProcess[str]:
    require("helm")
    command = ["helm", *arguments, str(CHART), "--values", "-"]
    text = json.dumps({"image": "vaultdb"} | values)
    return subprocess.run(command, input=text, env={"PATH": PATH}, capture_output=True, text=True)


def render(**values: Any) -> dict[str, Any]:
    """Return the objects by kind and name."""
    done = helm("template", "vaultdb", "--namespace", "desk", values=values)
    assert done.returncode == 0, done.stderr
    return {f"{one['kind']}/{one['metadata']['name']}": one for one in yaml.safe_load_all(done.stdout)}


def load(objects: dict[str, Any], directory: Path) -> config.Config:
    (directory / "production.toml").write_text(objects["ConfigMap/vaultdb-config"]["data"]["production.toml"])
    return config.load(directory / "production.toml", environment=ROOT_HASH)


def test_the_chart_matches_the_release_the_image_and_the_production_settings() -> None:
    chart, values = (yaml.safe_load((CHART / name).read_text()) for name in ("Chart.yaml", "values.yaml"))
    assert chart["version"] == chart["appVersion"] == vaultdb.__version__
    assert "\nUSER 10001:10001\n" in (PROJECT / "packaging/container/Dockerfile").read_text()
    production = config.load(defaults.PRODUCTION, environment={})
    overrides = [
        f"{section}.{name}={json.dumps(value)}"
        for section, settings in values["config"].items()
        for name, value in settings.items()
        if name not in ("auto_rebuild", "founding_timeout_ms")
    ]
    assert config.load(defaults.PRODUCTION, environment={}, overrides=overrides) == production
    schema = json.loads((CHART / "values.schema.json").read_text())["properties"]
    assert schema.keys() - {"global"} == values.keys()
    sections = {name for name, value in vars(production).items() if dataclasses.is_dataclass(value)}
    assert schema["config"]["properties"].keys() == sections


@pytest.mark.long
def test_the_chart_passes_the_linter() -> None:
    done = helm("lint", "--strict", values={})
    assert done.returncode == 0, done.stdout


@pytest.mark.long
@pytest.mark.parametrize(
    ("values", "reason"),
    [
        ({"image": ""}, "set the value `image`"),
        ({"replicas": 4}, "replicas"),
        ({"replica": 3}, "replica"),
        ({"spares": 4}, "spares"),
        ({"secure": "no"}, "secure"),
        ({"storage": {"size": "20GB"}}, "size"),
        ({"extraNames": ["https://db"]}, "extraNames"),
        ({"fullnameOverride": "x" * 45}, "at most 44 characters"),
        ({"config": {"rafts": {}}}, "rafts"),
        ({"config": {"security": {"tokens": False}}}, "tokens"),
        ({"config": {"security": {"client_certs": "required"}}}, "client_certs"),
        ({"config": {"backup": {"archive": "/tmp"}}}, "archive"),
        ({"secure": False, "existingSecret": "mine"}, "needs secure=true"),
        ({"archiver": {"location": "/tmp"}}, "location"),
        ({"archiver": {"location": "s3://b", "existingClaim": "c"}}, "not both"),
        ({"archiver": {"existingSecret": "aws"}}, "needs archiver.location"),
    ],
    ids=json.dumps,
)
def test_wrong_values_are_refused(values: dict[str, Any], reason: str) -> None:
    done = helm("template", "vaultdb", values=values)
    assert done.returncode == 1
    assert reason in done.stderr


@pytest.mark.long
def test_settings_of_every_type_reach_the_configuration(tmp_path: Path) -> None:
    settings = {
        "log": {"disk_bytes_max": 10_000_000_000},
        "security": {"audit_writes": ['a"<é>\\', ""], "client_certs": "optional"},
        "monitor": {"writes": True, "webhook": [{"url_file": "alerts/chat"}]},
    }
    objects = render(config=settings, replicas=3, spares=1, archiver={"location": "s3://bucket/path"})
    loaded = load(objects, tmp_path)
    assert (loaded.log.disk_bytes_max, loaded.security.audit_writes) == (10_000_000_000, ('a"<é>\\', ""))
    assert (loaded.monitor.webhook[0].url_file, loaded.monitor.writes) == (str(tmp_path / "alerts/chat"), True)
    assert (loaded.backup.archive, loaded.learners) == ("s3://bucket/path", {3})
    assert [node.host for node in loaded.nodes] == [f"vaultdb-{number}.vaultdb.desk.svc" for number in range(4)]


@pytest.mark.long
def test_browsers_may_use_the_services_of_a_cluster_without_tokens(tmp_path: Path) -> None:
    loaded = load(render(secure=False, extraNames=["db.example.com"]), tmp_path)
    assert not loaded.security.has_tls
    assert {"vaultdb-client.desk.svc", "vaultdb-monitor", "db.example.com"} <= loaded.trusted_hosts


@pytest.mark.long
def test_nodes_can_listen_on_ipv6() -> None:
    """In YAML, the end of `::` would turn an unquoted command into a mapping."""
    (node,) = render(listen="::")["StatefulSet/vaultdb"]["spec"]["template"]["spec"]["containers"]
    assert " --listen :: " in node["command"][-1]


@pytest.mark.long
def test_only_settings_of_the_nodes_restart_them() -> None:
    def template(**values: Any) -> Any:
        return render(**values)["StatefulSet/vaultdb"]["spec"]["template"]

    usual = template()
    assert template(replicas=9, spares=3, config={"monitor": {"writes": True}}) == usual
    assert '"node11.peer-key"' in json.dumps(usual)
    assert template(config={"api": {"slow_request_ms": 5}}) != usual


@pytest.mark.long
def test_prometheus_gets_the_alert_rules_a_token_and_a_job_that_they_match() -> None:
    objects = render(podMonitor={"enabled": True, "labels": {"release": "prometheus"}})
    rules = (PROJECT / "packaging/monitoring/alerts.yml").read_text()
    assert objects["PrometheusRule/vaultdb"]["spec"] == yaml.safe_load(rules)
    assert objects["PodMonitor/vaultdb"]["metadata"]["labels"]["release"] == "prometheus"
    (endpoint,) = objects["PodMonitor/vaultdb"]["spec"]["podMetricsEndpoints"]
    (pattern,) = set(re.findall(r'job=~"(.+?)"', rules))
    assert re.fullmatch(pattern, endpoint["relabelings"][0]["replacement"])
    release = json.loads(objects["Job/vaultdb-after"]["spec"]["template"]["spec"]["containers"][0]["env"][0]["value"])
    assert endpoint["tlsConfig"]["serverName"] in release["client_names"]
    assert release["token_rights"][endpoint["authorization"]["credentials"]["key"].removesuffix(".token")] == [
        "metrics"
    ]


@pytest.mark.long
def test_the_network_policy_admits_all_pods_of_the_chart_and_only_nodes_as_peers() -> None:
    objects = render(networkPolicy={"enabled": True, "clients": []}, archiver={"location": "s3://bucket"})
    templates = [one["spec"]["template"] for one in objects.values() if "template" in one.get("spec", ())]
    peers, clients = objects["NetworkPolicy/vaultdb"]["spec"]["ingress"]
    assert peers == {"ports": [{"port": 12000}], "from": [{"podSelector": {"matchLabels": {"app": "vaultdb"}}}]}
    (own,) = clients["from"]
    assert {*own["podSelector"]["matchExpressions"][0]["values"]} == {
        one["metadata"]["labels"]["app"] for one in templates
    }
