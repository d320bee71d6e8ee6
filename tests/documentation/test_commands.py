"""Runs the commands in the documentation against a real cluster, as written and in page order."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.documentation.pages import PAGES, PROJECT, Block, Command, blocks, commands, file_name
from tests.documentation.python_reference import SIGNATURES
from tests.documentation.workplace import Sandbox

pytestmark = pytest.mark.system

QUICK = ("docs/developing/writes.md", "docs/developing/exactly-once.md")
"""The pages that `make test` runs. They must not need redis-cli, which only `make test-long` installs."""

ELSEWHERE = {
    "hosts=10.0.0.1,": ("packaging/test_package.py", "test_three_secure_hosts_set_up_as_documented"),
    **dict.fromkeys(
        ("import java.", "package main", "import { randomUUID }"),
        ("documentation/test_languages.py", "test_the_program_fails_over_and_increments_once"),
    ),
    **dict.fromkeys(
        ("./bin/vaultdb -id ", """curl -XPOST localhost:11000/key -d '{"price": "100.50"}'\ncurl -XGET """),
        ("documentation/test_demonstration.py", "test_three_nodes_are_started_by_hand"),
    ),
    "docker compose -f ": ("packaging/test_container.py", "test_the_services_match_the_configured_nodes"),
    **dict.fromkeys(
        ("helm install ", "helm upgrade ", "kubectl delete pvc "),
        ("packaging/test_kubernetes.py", "test_a_cluster_is_installed_heals_is_resized_and_upgraded"),
    ),
    "secret() { kubectl ": ("packaging/test_kubernetes_restore.py", "test_backup_restore_and_recovery"),
    **dict.fromkeys(
        ("for pod in $(kubectl ", 'kubectl exec "$pod" '),
        ("packaging/test_kubernetes_restore.py", "test_a_wrong_restore_into_one_replica_is_undone"),
    ),
    "hosts=$(printf ": (
        "packaging/test_kubernetes.py",
        "test_own_keys_a_spare_the_archiver_refused_upgrades_and_a_rollback",
    ),
    "kubectl delete job vaultdb-before ": (
        "packaging/test_kubernetes_maintenance.py",
        "test_a_rendered_chart_is_applied_twice_in_a_namespace_with_a_quota",
    ),
    **dict.fromkeys(
        ("kubectl create secret ", "kubectl delete statefulset "),
        ("packaging/test_kubernetes.py", "test_a_cluster_from_the_earlier_manifests_runs_and_is_taken_over"),
    ),
    "python3 -m venv ~/vaultdb": ("packaging/test_installed.py", "test_an_installed_package_works_end_to_end"),
    "sudo mv /var/lib/vaultdb/node4 ": (
        "system/test_recover.py",
        "test_a_cluster_that_lost_its_majority_goes_on_from_the_best_survivor",
    ),
    "sudo systemctl start vaultdb  ": (
        "system/test_founding.py",
        "test_on_machines_of_their_own_nodes_wait_to_be_added",
    ),
    "vaultdb switchover --site ": (
        "system/test_drill.py",
        "test_a_switch_of_sites_and_the_failback_cause_no_error_and_lose_nothing",
    ),
    "vaultdb export friday.csv ": (
        "cli/transfer/test_undo.py",
        "test_an_archive_undoes_what_the_history_no_longer_has",
    ),
    "$ vaultdb archive list s3:": (
        "maintenance/archive/test_restore_archive.py",
        "test_a_point_in_time_is_restored_like_a_backup",
    ),
    "vaultdb token create desk7": ("system/test_tokens.py", "test_the_commands_of_the_documentation"),
    "vaultdb token limit desk7": ("system/test_load.py", "test_a_flood_is_found_and_limited"),
    "vaultdb role set trader": ("system/test_tokens.py", "test_the_commands_for_roles_of_the_documentation"),
    "$ vaultdb history locks/eod": ("system/test_tokens.py", "test_the_history_of_the_documentation_names_who_wrote"),
    **dict.fromkeys(
        (
            "scp keys/monitor.* ",
            "VAULTDB_TOKEN_FILE=desk.token ",
            "vaultdb config keys node",
            "vaultdb config keys --new-authority ",
        ),
        ("packaging/test_package.py", "test_three_secure_hosts_set_up_as_documented"),
    ),
    "import pytest\n": ("testing/test_plugin.py", "test_the_tests_of_the_documentation_pass"),
    "from vaultdb import Client\n\nwith Client() as client:\n    preview": (
        "client/test_changes.py",
        "test_the_programs_of_the_documentation",
    ),
    "import redis\n": ("api/resp/test_redis_py.py", "test_the_programs_of_the_documentation"),
    **dict.fromkeys(
        ("import os\n\nfrom redis.", "import { Redis }", "import { createSentinel }"),
        ("clients/test_sentinel.py", "test_the_clients_survive_the_death_of_each_node"),
    ),
    "upstream vaultdb {": ("system/test_proxies.py", "test_requests_pass_the_proxy_unchanged"),
    "defaults": ("system/test_proxies.py", "test_requests_pass_the_proxy_unchanged"),
    "<VirtualHost *:443>": ("system/test_proxies.py", "test_requests_pass_the_proxy_unchanged"),
    "vaultdb import-redis redis://": ("api/resp/test_import.py", "test_the_keys_of_a_redis_are_copied"),
    "$ vaultdb status\n…\nnode3 is down": ("health/rules/test_members.py", "test_the_example_of_the_documentation"),
    "$ vaultdb monitor --test-alert": ("monitor/alerts/test_monitor.py", "test_each_receiver_is_tried"),
    "$ vaultdb silence": ("monitor/alerts/test_silence_command.py", "test_no_alert_is_sent_for_a_node_in_maintenance"),
    "[Service]\nEnvironment=https_proxy=": ("monitor/alerts/test_proxies.py", "test_https_is_tunnelled"),
    **dict.fromkeys(
        ("[api]\nextensions = ", "from vaultdb import Client\nfrom vaultdb.api.http.access "),
        ("api/http/test_extensions.py", "test_a_node_serves_the_routes_of_the_manual"),
    ),
    "def test_the_desk(": ("api/http/test_extensions.py", "test_an_extension_is_tested_as_in_the_manual"),
    "from flask_limiter import": ("api/http/test_flask_libraries.py", "test_well_known_extensions_work_together"),
    "from flask_cors import CORS": ("api/http/test_extensions.py", "test_cors_and_tracing_work_as_in_the_manual"),
    "[[monitor.webhook]]": ("config/test_config.py", "test_the_receivers_of_the_documentation_are_valid"),
    "[monitor.": ("config/test_config.py", "test_the_receivers_of_the_documentation_are_valid"),
}
"""Maps the start of each block that this module does not run to the test that covers it."""

PROGRAMS = dict.fromkeys(
    (
        "README.md",
        "docs/developing/client.md",
        "docs/developing/recipes.md",
        "docs/developing/tapes.md",
        "docs/developing/transactions.md",
    ),
    ("client/test_tutorial.py", "test_the_programs_of_a_page_run"),
)
"""Maps each page whose Python programs are run in sequence to the test that runs them."""


def is_elsewhere(block: Block) -> bool:
    return block.text.startswith(tuple(ELSEWHERE)) or (block.language == "python" and block.page in PROGRAMS)


def of_page(page: str) -> list[Command]:
    """Return the commands to run for a page. A JSON block with a transaction becomes a curl command that sends it,
    and a program with a file name becomes a command that saves it.
    """
    found = []
    for block in blocks(page):
        if block.language == "json" and '"then"' in block.text:
            found.append(Command(page, block.line, f"curl localhost:11000/txn -d '{block.text}'", ""))
        elif name := file_name(block):
            found.append(Command(page, block.line, f"cat > {name} <<'END'\n{block.text}\nEND", ""))
        elif not is_elsewhere(block):
            found += commands(block)
    return found


@pytest.fixture
def sandbox(page: str, request: pytest.FixtureRequest) -> Iterator[Sandbox]:
    if page == "README.md":
        request.getfixturevalue("cold_start")
    with Sandbox() as sandbox:
        yield sandbox


@pytest.mark.repeats("page")
@pytest.mark.parametrize(
    "page", [pytest.param(page, marks=[] if page in QUICK else pytest.mark.long) for page in PAGES if of_page(page)]
)
def test_the_commands_of_a_page_run(page: str, sandbox: Sandbox) -> None:
    for command in of_page(page):
        sandbox.run(command)


def test_no_block_is_left_out() -> None:
    for page in PAGES:
        for block in blocks(page):
            assert block.language in ("", "sh", "json", SIGNATURES) or file_name(block) or is_elsewhere(block), (
                f"{page}:{block.line}: nothing runs blocks of {block.language}."
                " Name the test that runs this one in ELSEWHERE"
            )


def test_commands_that_run_elsewhere_exist() -> None:
    every = [block for page in PAGES for block in blocks(page)]
    for beginning in ELSEWHERE:
        assert any(block.text.startswith(beginning) for block in every), (
            f"no page has a block that begins with {beginning!r}"
        )
    for path, name in (*ELSEWHERE.values(), *PROGRAMS.values()):
        assert f"def {name}(" in (PROJECT / "tests" / path).read_text(encoding="utf-8"), path
