"""Tests of the commands that list and change the members, using HTTP to any node that responds."""

from __future__ import annotations

import json
import tempfile
from collections.abc import Callable, Iterator

import pytest
from click.testing import CliRunner, Result

from tests.cluster.cli_under_test import parts
from tests.cluster.conftest import LaunchedCluster, free_ports
from tests.cluster.fake_cluster import FakeApi, FakeMembers, row
from tests.processes import PATIENCE_S
from vaultdb.cli import Setting, cli
from vaultdb.client.admin import ClusterAdmin, address_of
from vaultdb.cluster import switchover, view
from vaultdb.config import NodeConfig
from vaultdb.errors import ChangeRefused, ConfigInvalid, NotFound, NotLeader, Unavailable, Unknown, VaultError

Run = Callable[..., Result]


@pytest.fixture
def members() -> FakeMembers:
    """A fake cluster with three voters, and a learner that is not in the configuration."""
    learner = row(5, "extra", 20_051, role="learner") | {"connected": False, "caught_up": False, "state": "probe"}
    return FakeMembers(row(0, "node0", 20_001), row(1, "node1", 20_011), row(2, "node2", 20_021), learner)


@pytest.fixture
def run(cluster: LaunchedCluster, members: FakeMembers, monkeypatch: pytest.MonkeyPatch) -> Iterator[Run]:
    """A function that runs one command. Of the configured nodes, only node1 responds."""
    monkeypatch.setattr(tempfile, "tempdir", str(cluster.directory))
    setting = Setting(cluster.directory / "config.toml", lambda: parts(cluster.directory))

    def call(*arguments: str) -> Result:
        return CliRunner(env={"COLUMNS": "120"}).invoke(cli, arguments, obj=setting, prog_name="launcher.py")

    api = FakeApi(members, cluster.ports[3])
    yield call
    api.close()


def test_members_are_shown(run: Run) -> None:
    """Promise: all members are listed with id, address and role, including those that joined later or are down."""
    result = run("members")
    assert result.exit_code == 0, result.output
    lines = [line.replace("│", " ").split() for line in result.stdout.splitlines()]
    assert ["0", "node0", "127.0.0.1:20001", "leader", "yes", "7", "replicate", "yes"] in lines
    assert ["1", "node1", "127.0.0.1:20011", "voter", "yes", "7", "replicate", "yes"] in lines
    assert ["5", "extra", "127.0.0.1:20051", "learner", "no", "7", "probe", "no"] in lines
    assert "term 4; this membership (log index 9) is committed" in result.stdout


def test_members_as_json(run: Run, members: FakeMembers) -> None:
    for arguments in (["--json"], ["--json", "--stale"]):
        assert json.loads(run("members", *arguments).stdout) == members.members()


def test_the_log_level_is_set_at_each_node(run: Run) -> None:
    """Promise: a node that cannot be reached is named in the error, and the exit status is 1."""
    done = run("log-level", "debug", "node1")
    assert (done.exit_code, done.stdout) == (0, "node1 now logs at level debug (configured: info).\n")
    partly = run("log-level", "debug")
    assert (partly.exit_code, partly.stdout) == (1, done.stdout)
    assert "node0: no node is responding: 127.0.0.1:" in partly.stderr
    assert run("log-level", "loud").exit_code == 2


def test_a_configured_node_listens_where_the_command_line_says(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    started: list[str] = []

    def supervise(node: NodeConfig, _mains: object) -> int:
        started.append(node.listen_host)
        return 0

    monkeypatch.setattr("vaultdb.supervisor.supervisor.run", supervise)
    monkeypatch.setattr("vaultdb.runtime.logs.configure", lambda *_, **__: None)
    assert run("node", "--id", "0", "--listen", "127.0.0.2").exit_code == 0
    assert "--listen" in run("node", "--id", "0", "--listen", "no host").stderr
    assert started == ["127.0.0.2"]


def test_unknown_values_are_shown_as_a_dash(run: Run, members: FakeMembers) -> None:
    unknown = dict.fromkeys(("name", "host", "connected", "match_index", "state", "caught_up"))
    members.rows.append(row(9, "", 1) | unknown)
    lines = [line.replace("│", " ").split() for line in run("members").stdout.splitlines()]
    assert ["9", "-", "-", "voter", "-", "-", "-", "-"] in lines


def test_versions_and_upgrade_blockers_are_shown(run: Run, members: FakeMembers) -> None:
    newer, older = {"peers": 3, "commands": 3}, {"peers": 3, "commands": 2}
    members.versions["members"] = [
        {"id": 0, "name": "node0", "release": "0.2.0", "newest": newer},
        {"id": 1, "name": "node1", "release": None, "newest": older},
        {"id": 2, "name": "node2", "release": None, "newest": None},
    ]
    members.versions["obstacles"] = ["node2 is not heard"]
    output = run("cluster", "version").stdout
    lines = [line.replace("│", " ").split() for line in output.splitlines()]
    assert ["node0", "0.2.0", "3", "3"] in lines
    assert ["node1", "-", "3", "2"] in lines
    assert ["node2", "-", "-", "-"] in lines
    assert ["in", "use", "3", "2"] in lines
    assert "Cannot switch to newer formats yet: node2 is not heard." in output
    assert json.loads(run("cluster", "version", "--json").stdout) == members.versions


def test_newer_formats_are_switched_on(run: Run, members: FakeMembers) -> None:
    assert "`vaultdb cluster upgrade` switches to them" in run("cluster", "version").stdout
    members.failure = ChangeRefused("node1 is not heard")
    refused = run("cluster", "upgrade")
    assert (refused.exit_code, refused.stderr) == (1, "Error: node1 is not heard\n")
    assert run("cluster", "upgrade").stdout == "Formats in use: peers 3, commands 3.\n"
    assert "upgrade" not in run("cluster", "version").stdout


def test_cluster_version_fails_if_the_release_has_no_version_support(run: Run, members: FakeMembers) -> None:
    members.failure = NotFound("there is no such route")
    failed = run("cluster", "version")
    assert failed.exit_code == 1
    assert "runs a release that does not report its versions" in failed.stderr


def test_a_learner_is_promoted_by_name_or_id(run: Run, members: FakeMembers) -> None:
    for wanted in ("extra", "5"):
        assert run("promote", wanted).stdout == "extra is now a voter.\n"
    assert members.admin_requests == [{"change": "promote", "id": 5}] * 2


def test_a_member_is_removed(run: Run, members: FakeMembers) -> None:
    assert run("remove", "node2").stdout == "node2 is no longer a member.\n"
    assert [one["name"] for one in members.rows] == ["node0", "node1", "extra"]
    refused = run("remove", "node2")
    assert (refused.exit_code, refused.stderr) == (
        1,
        "Error: there is no member 'node2'; the members are node0, node1, extra\n",
    )


def test_the_leadership_is_handed_over(run: Run, members: FakeMembers) -> None:
    assert run("transfer", "node2").stdout == "node2 is now the leader, in term 5.\n"
    assert run("transfer").stdout == "extra is now the leader, in term 5.\n"
    assert members.admin_requests == [2, -1]


def test_a_refusal_shows_the_clusters_error_message(run: Run, members: FakeMembers) -> None:
    members.rows[3]["incarnation"] = ""
    refused = run("promote", "extra")
    assert (refused.exit_code, refused.stderr) == (1, "Error: extra lacks 900 entries\n")


@pytest.mark.parametrize("command", ["members", "promote node1", "remove node1", "transfer"])
def test_a_missing_cluster_reports_a_one_line_error(
    cluster: LaunchedCluster, monkeypatch: pytest.MonkeyPatch, command: str
) -> None:
    monkeypatch.setattr(tempfile, "tempdir", str(cluster.directory))
    setting = Setting(cluster.directory / "config.toml", lambda: parts(cluster.directory))
    refused = CliRunner().invoke(cli, command.split(), obj=setting)
    assert refused.exit_code == 1
    assert refused.stderr.startswith("Error: no node is responding: 127.0.0.1:")
    assert refused.stderr.count("\n") == 1


class TestRetries:
    """Tests of when ClusterAdmin retries a request on the next node."""

    @pytest.fixture
    def pair(self) -> Iterator[tuple[ClusterAdmin, FakeMembers, FakeMembers]]:
        first, second = FakeMembers(row(0, "node0", 1)), FakeMembers(row(1, "node1", 1))
        apis = [FakeApi(first), FakeApi(second)]
        yield ClusterAdmin([("127.0.0.1", api.port) for api in apis], timeout_s=PATIENCE_S), first, second
        for api in apis:
            api.close()

    @pytest.mark.parametrize("failure", [Unavailable("it is stopping"), NotLeader("no leader")])
    def test_a_request_that_had_no_effect_is_retried_on_the_next_node(
        self, pair: tuple[ClusterAdmin, FakeMembers, FakeMembers], failure: VaultError
    ) -> None:
        admin, first, second = pair
        first.failure = failure
        admin.change({"change": "remove", "id": 1})
        assert (len(first.admin_requests), len(second.admin_requests)) == (0, 1)

    @pytest.mark.parametrize("failure", [Unknown("silence"), ChangeRefused("a change is in progress")])
    def test_a_refused_or_indeterminate_request_is_not_retried_elsewhere(
        self, pair: tuple[ClusterAdmin, FakeMembers, FakeMembers], failure: VaultError
    ) -> None:
        """Promise: no change is requested twice. Planted bug: the next node is tried after an unknown outcome."""
        admin, first, second = pair
        first.failure_after = failure
        with pytest.raises(type(failure), match=str(failure)):
            admin.change({"change": "remove", "id": 1})
        assert (len(first.admin_requests), len(second.admin_requests)) == (1, 0)

    def test_a_nodes_error_is_preferred_to_a_connection_error(
        self, pair: tuple[ClusterAdmin, FakeMembers, FakeMembers]
    ) -> None:
        """Promise: one node's "no leader" error is reported in preference to another node's connection error."""
        admin, first, second = pair
        (port,) = free_ports(1)
        alone = ClusterAdmin([*admin._addresses[:1], ("127.0.0.1", port)], timeout_s=PATIENCE_S)
        first.failure = Unavailable("there is no leader")
        with pytest.raises(Unavailable, match="there is no leader"):
            alone.members()
        assert second.admin_requests == []


@pytest.mark.parametrize("url", ["http://10.0.0.1:11000", "https://10.0.0.1:11000/", "10.0.0.1:11000"])
def test_a_url_of_a_node(url: str) -> None:
    assert address_of(url) == ("10.0.0.1", 11000)


def test_a_node_url_with_an_ipv6_address() -> None:
    assert address_of("http://[::1]:11000") == address_of("[::1]:11000") == ("::1", 11000)
    with pytest.raises(ConfigInvalid, match=r"'::1:11000' \(an IPv6 address must be in brackets"):
        address_of("::1:11000")


@pytest.mark.parametrize("url", ["", "http://10.0.0.1", "ftp://h:1", "http://h:1/members", "http://h:x", "h:70000"])
def test_an_invalid_node_url_is_refused(url: str) -> None:
    with pytest.raises(ConfigInvalid, match="invalid node URL"):
        address_of(url)


@pytest.mark.parametrize(
    "command",
    [
        "node --join 127.0.0.1:1",
        "node --name extra",
        "node --id 0 --name extra",
        "node --id 0 --http-port 1",
        "node --id 0 --join 127.0.0.1:1 --name extra",
    ],
)
def test_conflicting_options(run: Run, command: str) -> None:
    refused = run(*command.split())
    assert refused.exit_code == 2
    assert "--join" in refused.stderr


def test_a_switchover_is_checked_shown_and_confirmed(run: Run, members: FakeMembers, monkeypatch) -> None:
    monkeypatch.setattr(switchover, "CATCH_UP_MS", 0)
    members.rows[3]["site"] = "west"
    members.rows.append(row(6, "reserve", 20_061, role="learner") | {"spare": True})
    assert run("switchover").exit_code == 2
    assert "the sites are west" in run("switchover", "--site", "east").stderr
    assert "extra is unreachable" in run("switchover", "extra", "--yes").stderr
    members.rows[3]["connected"] = True
    assert "extra has not caught up" in run("switchover", "extra", "--yes").stderr
    members.rows[3]["caught_up"] = True
    asked = run("switchover", "extra")
    assert "extra (west): learner -> voter\nreserve: spare -> learner\n" in asked.stdout
    assert (asked.exit_code, "drops from 1 to 0" in asked.stderr, members.admin_requests) == (1, True, [])
    members.failure_after = Unknown("the reply was lost")
    assert (
        "are now node2, extra, and the leader is node2" in run("switchover", "node2", "--site", "west", "--yes").stdout
    )
    assert "are already" in run("switchover", "node2", "extra").stdout
    assert [one["change"] for one in members.admin_requests] == ["demote", "demote", "promote", "spare"]


def test_a_learner_replaces_a_voter_which_then_becomes_a_spare(run: Run, members: FakeMembers) -> None:
    assert run("promote", "extra", "--replace", "node2").exit_code == run("spare", "node2").exit_code == 0
    assert [view.member_role(one) for one in members.rows] == ["voter", "voter", "spare", "voter"]


def test_a_configured_spare_is_a_spare_again_once_it_is_replaced(run: Run, members: FakeMembers) -> None:
    members.rows[2]["spare_override"] = False
    assert "node2 is a spare again" in run("promote", "extra", "--replace", "node2").stdout
    assert run("promote", "node2", "--replace", "node1").exit_code == 0
    assert [one["id"] for one in members.admin_requests if one["change"] == "spare"] == [2]


@pytest.mark.parametrize(
    ("west", "expected"), [("lllS", "vvvs"), ("Mlll", "svvv"), ("llSS", "vvvs"), ("SSS", "vvv"), ("llllS", "vvvvv")]
)
def test_a_switchover_promotes_the_spares_of_a_site_only_if_they_are_needed(
    run: Run, members: FakeMembers, west: str, expected: str
) -> None:
    """A member is a learner (l), a spare (S), or a configured spare that an earlier switchover has unmarked (M)."""
    marks = {"l": {}, "S": {"spare": True}, "M": {"spare_override": False}}
    members.rows[3:] = [
        row(5 + n, f"west{n}", 20_051 + 10 * n, role="learner") | {"site": "west"} | marks[kind]
        for n, kind in enumerate(west)
    ]
    assert run("switchover", "--site", "west", "--yes").exit_code == 0
    assert "".join(view.member_role(one)[0] for one in members.rows) == "lll" + expected


def test_a_switchover_needs_links_between_the_new_voters(run: Run, members: FakeMembers, monkeypatch) -> None:
    monkeypatch.setattr(switchover, "CATCH_UP_MS", 0)
    members.additions = {"broken_links": [[1, 2]]}
    assert "no working link between node1 and node2. Nothing" in run("switchover", "node1", "node2", "--yes").stderr
    even = run("switchover", "node0", "node1", "--yes")
    assert (even.exit_code, "2 voters tolerate no more failures than 1" in even.stderr) == (0, True)
