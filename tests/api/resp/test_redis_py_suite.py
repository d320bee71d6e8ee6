"""Runs redis-py's own tests of commands, pipelines, scripts and pub/sub against a node.

`make test-release` unpacks them from the source distribution. Some of them connect to Redis' default ports, so the node
and the tests run in a network namespace of their own.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from unittest.mock import patch
from xml.etree import ElementTree

import pytest

from tests.patient import PatientCluster

PYTHON = Path(sys.prefix) / "libraries" / "bin" / "python"
SOURCE = Path(sys.prefix) / "redis-py"
FILES = [f"tests/test_{name}.py" for name in ("commands", "pipeline", "scripting", "pubsub")]
PORT = 6379
PASSED_MIN = 640
"""Fewer would mean that the suite has skipped tests, as it does for those that need a newer Redis than 7.0."""
PATIENCE_S = 1_500

LEFT_OUT = {
    "The command is missing": r"geo|pf|sort_|lcs|lists_with_\w+_keys|dump_and_restore|restore|lolwut|memory_\w*stats"
    r"|client_(tracking|getredir|pause|unpause)|command_(list|getkeysandflags)",
    "Tokens take the place of users": r"auth$|acl_|client_kill_filter_by_user|\w+_redacts_credentials",
    "Raft takes the place of saving and replication": r"bgsave|lastsave|replicaof|psync",
    "The settings and statistics of Redis do not exist": r"config_[gs]et|slowlog_|object$|\w+_errorstat",
    "Keys cannot be empty, and values have at most 1 MiB": r"zrangestore_empty_destination|large_responses",
    "Database 1 cannot be flushed": r"copy_to_another_database",
    "READONLY is accepted, as in a Redis Cluster": r"readonly_invalid_cluster_state",
    "A deadline is converted between two clocks, and so may be off by milliseconds": r"p?expiretime$",
    "The test fails on a single Redis 7.0 too": r"xgroup_create_entriesread|\w+_command_after_ssubscribe",
}
"""The tests that may fail: for each reason, a pattern that matches the start of their names after `test_`."""
TIMING_TESTS = {
    "A key with a TTL of one second must still exist": r"test_psetex(_timedelta(_is_exact)?)?"
    r"|test_pexpire_timedelta_is_exact|test_set_px_timedelta",
    "A TTL must be read before half a second of it has passed": r"test_getex",
    "Pending entries must have been idle for less than a second": r"test_xpending_range_idle",
    "The socket has a timeout of one second": r"test_client_reply",
    "A thread has a tenth of a second to finish": r"test_interrupted_command",
    "A confirmation or a message must arrive within a second or less": r"TestPubSub(SubscriberModeProtocol"
    r"|SubscribeUnsubscribe|Messages|RESP3Handler|AutoDecoding|Subcommands|Pings|ConnectionKilled|AutoReconnect)"
    r"|test_close_while_subscribed_removes_numsub_entry",
    "The client's own timeouts are tested": r"TestPubSub(Timeouts|TimeoutPropagation|BlockingListen|WorkerThread)",
}
"""The only tests that are retried, because a busy machine can fail them: for each reason, a pattern that matches their
whole names or those of their classes.
"""
RETRIES = 3

pytestmark = [
    pytest.mark.system,
    pytest.mark.long,
    pytest.mark.skipif(not SOURCE.exists(), reason="`make test-release` downloads the tests of redis-py"),
    pytest.mark.skipif(
        os.geteuid() != 0 or not shutil.which("unshare"), reason="NOT TESTED: only root makes namespaces"
    ),
]


@pytest.mark.timeout(2 * PATIENCE_S)
def test_everything_passes_that_is_not_left_out(tmp_path: Path) -> None:
    subprocess.run(["unshare", "--net", sys.executable, "-m", __name__, tmp_path], check=True)


def run_tests(directory: Path, *tests: str) -> tuple[int, dict[str, str]]:
    """Return the number of tests that have passed, and the ID and message of each failure that is not left out."""
    report = directory / "report.xml"
    options = ("-m", "not onlycluster and not redismod", "-o", f"cache_dir={directory}", f"--junitxml={report}")
    command = [str(PYTHON), "-m", "pytest", "-q", "--tb=no", "-rN", "--disable-warnings", *options, *tests]
    report.unlink(missing_ok=True)
    subprocess.run(command, cwd=SOURCE, timeout=PATIENCE_S, check=False)
    cases, left_out = [*ElementTree.parse(report).iter("testcase")], "|".join(LEFT_OUT.values())
    faults = {
        id_of(case): one.attrib["message"]
        for case in cases
        for one in case
        if one.tag in ("failure", "error") and not re.match(f"test_({left_out})", case.attrib["name"])
    }
    print("Unexpected failures:", faults)
    return sum(not len(case) for case in cases), faults


def id_of(case: ElementTree.Element) -> str:
    assert case.attrib["classname"], f"{case.attrib['name']} could not be collected"
    folder, module, *classes = case.attrib["classname"].split(".")
    return "::".join([f"{folder}/{module}.py", *classes, case.attrib["name"]])


def depends_on_timing(test: str) -> bool:
    return any(re.fullmatch("|".join(TIMING_TESTS.values()), name) for name in test.partition("[")[0].split("::"))


def main(directory: Path) -> None:
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    with patch("bench.harness.cluster.free_ports", return_value=PORT - 200):
        cluster = PatientCluster(1)
    assert cluster.ports(0)["native"] == PORT
    with cluster:
        passed, faults = run_tests(directory, *FILES)
        assert passed + len(faults) >= PASSED_MIN, faults
        assert all(map(depends_on_timing, faults)), faults
        for _ in range(RETRIES):
            if retried := [*faults]:
                passed, faults = run_tests(directory, *retried)
                assert passed + len(faults) == len(retried), retried
    assert not faults, faults


if __name__ == "__main__":
    main(Path(sys.argv[1]))
