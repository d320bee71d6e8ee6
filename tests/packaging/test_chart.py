"""Renders the Helm chart. test_kubernetes.py runs it."""

from __future__ import annotations

import dataclasses
import json
import re
import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest
import yaml

import vaultdb
from tests.packaging.kubernetes.cluster import PATH, require
from tests.packaging.test_monitoring import needs_promtool, promtool
from vaultdb import config
from vaultdb.cluster import defaults

PROJECT = Path(__file__).parents[2]
CHART = PROJECT / "packaging" / "helm"
ROOT_HASH = {"VAULTDB_SECURITY__ROOT_TOKEN_SHA256": "0" * 64}

pytestmark = pytest.mark.ci


def helm(*arguments: str, values: dict[str, Any], chart: Path = CHART) -> subprocess.CompletedProcess[str]:
    require("helm")
    command = ["helm", *arguments, str(chart), "--values", "-"]
    text = json.dumps({"image": "vaultdb"} | values)
    return subprocess.run(command, input=text, env={"PATH": PATH}, capture_output=True, text=True)


def render(chart: Path = CHART, /, **values: Any) -> dict[str, Any]:
    """Return the objects by kind and name."""
    done = helm("template", "vaultdb", "--namespace", "desk", values=values, chart=chart)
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
    assert schema.keys() - {"global", "enabled"} == values.keys()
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
        ({"enabled": False}, "parent chart"),
        ({"podLabels": {"app": "mine"}}, "podLabels"),
        ({"commonLabels": {"team": "desk 7"}}, "team"),
        ({"affinity": {"nodeAfinity": {}}}, "nodeAfinity"),
        ({"extraEnv": [{"name": "VAULTDB_CLUSTER__NAME", "value": "other"}]}, "put settings into the value `config`"),
        ({"networkPolicy": {"egress": [{}]}}, "needs networkPolicy.enabled"),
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
    every_pod = {"archiver": {"location": "s3://bucket"}, "restore": {"id": "a", "from": "archive"}}
    objects = render(networkPolicy={"enabled": True, "clients": []}, **every_pod)
    templates = [one["spec"]["template"] for one in objects.values() if "template" in one.get("spec", ())]
    peers, clients = objects["NetworkPolicy/vaultdb"]["spec"]["ingress"]
    assert peers == {"ports": [{"port": 12000}], "from": [{"podSelector": {"matchLabels": {"app": "vaultdb"}}}]}
    (own,) = clients["from"]
    assert {*own["podSelector"]["matchExpressions"][0]["values"]} == {
        one["metadata"]["labels"]["app"] for one in templates
    }


def test_the_chart_has_a_copy_of_the_alert_rules_and_no_links() -> None:
    assert not any(path.is_symlink() for path in CHART.rglob("*"))
    assert (CHART / "files/alerts.yml").read_text() == (PROJECT / "packaging/monitoring/alerts.yml").read_text()


@pytest.mark.long
@pytest.mark.release
@needs_promtool
def test_missing_pods_raise_alerts_but_a_restart_does_not(tmp_path: Path) -> None:
    rules = render(replicas=3, podMonitor={"enabled": True})["PrometheusRule/vaultdb-pods"]["spec"]
    (tmp_path / "rules.yml").write_text(json.dumps(rules))
    series = [
        {"series": f'up{{job="vaultdb/desk/vaultdb", instance="{number}"}}', "values": values}
        for number, values in enumerate(("1 1 stale 1x7 stale", "1x20 stale", "1x20 stale"))
    ]
    checks = [
        {
            "expr": 'count by (alertname) (count_over_time(ALERTS{alertstate="firing"}[8m]))',
            "eval_time": time,
            "exp_samples": [{"value": 1, "labels": f'{{alertname="{name}"}}'} for name in names],
        }
        for time, names in (("8m", []), ("15m", ["VaultDBPodMissing"]), ("5h", ["VaultDBNoPods"]))
    ]
    test = {"interval": "1m", "input_series": series, "promql_expr_test": checks}
    (tmp_path / "test.yml").write_text(json.dumps({"rule_files": ["rules.yml"], "tests": [test]}))
    promtool("test", "rules", tmp_path / "test.yml")


@pytest.mark.long
def test_all_objects_and_pods_can_meet_the_policies_of_a_namespace() -> None:
    limits, outside = {"limits": {"cpu": 1}}, {"ports": [{"port": 443}]}
    objects = render(
        commonLabels={"team": "desk"},
        podLabels={"mesh": "off"},
        podSecurityContext=dict.fromkeys(("runAsUser", "runAsGroup", "fsGroup")),
        archiver={"location": "s3://bucket", "resources": limits},
        monitor={"resources": limits},
        podMonitor={"enabled": True},
        networkPolicy={"enabled": True, "egress": [outside]},
        **dict.fromkeys(("resources", "hookResources", "sidecarResources"), limits),
    )
    for one in objects.values():
        assert (one["metadata"]["namespace"], one["metadata"]["labels"]["team"]) == ("desk", "desk")
        if pod := one.get("spec", {}).get("template"):
            assert pod["metadata"]["labels"].items() >= {("team", "desk"), ("mesh", "off")}
            assert pod["spec"]["securityContext"].keys() == {"runAsNonRoot", "fsGroupChangePolicy", "seccompProfile"}
            for container in (*pod["spec"]["containers"], *pod["spec"].get("initContainers", ())):
                assert [amounts.keys() for amounts in container["resources"].values()] == [{"cpu", "memory"}] * 2
    assert all(outside in objects[f"NetworkPolicy/{name}"]["spec"]["egress"] for name in ("vaultdb", "vaultdb-hook"))


@pytest.mark.long
@pytest.mark.parametrize("secure", [False, True])
def test_affinity_and_variables_are_added_to_those_of_the_chart(secure: bool) -> None:
    field, variable = "preferredDuringSchedulingIgnoredDuringExecution", {"name": "TZ", "value": "UTC"}
    affinity = {"podAntiAffinity": {field: [{"weight": 1, "podAffinityTerm": {"topologyKey": "rack"}}]}}
    pod = render(secure=secure, affinity=affinity, extraEnv=[variable])["StatefulSet/vaultdb"]["spec"]["template"]
    terms = pod["spec"]["affinity"]["podAntiAffinity"][field]
    assert [term["podAffinityTerm"]["topologyKey"] for term in terms] == ["rack", "kubernetes.io/hostname"]
    first, *others = pod["spec"]["containers"][0]["env"]
    assert (first, len(others)) == (variable, secure)


@pytest.mark.long
def test_a_value_that_only_hooks_use_changes_an_ordinary_object_but_no_pod() -> None:
    usual, changed = (render(clusterDomain=name)["StatefulSet/vaultdb"] for name in ("cluster.local", "desk.example"))
    assert usual["metadata"] != changed["metadata"]
    assert usual["spec"] == changed["spec"]


@pytest.mark.long
def test_a_parent_chart_can_include_the_chart_twice_or_disable_it(tmp_path: Path) -> None:
    shutil.copytree(CHART, tmp_path / "charts/vaultdb")
    values = {name: {"image": "vaultdb", "fullnameOverride": name, "enabled": name != "c"} for name in "abc"}
    dependencies = [
        {"name": "vaultdb", "version": "*", "alias": name, "condition": f"{name}.enabled"} for name in values
    ]
    parent = {"apiVersion": "v2", "name": "parent", "version": "1.0.0", "dependencies": dependencies}
    (tmp_path / "Chart.yaml").write_text(json.dumps(parent))
    objects = render(tmp_path, **values)
    assert "StatefulSet/c" not in objects
    assert len({objects[f"StatefulSet/{name}"]["metadata"]["annotations"]["vaultdb/owner"] for name in "ab"}) == 2
