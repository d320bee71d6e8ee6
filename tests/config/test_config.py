"""Tests of the configuration: strict types, reporting all errors at once, overrides, and the shipped files."""

from __future__ import annotations

import codecs
import re
import tempfile
from pathlib import Path

import pytest

from tests.documentation.pages import blocks
from vaultdb import config, limits
from vaultdb.config import Config, NodeAddress
from vaultdb.errors import ConfigInvalid

PROJECT = Path(__file__).parents[2]
NODE = """
[[node]]
id = 0
name = "node0"
host = "127.0.0.1"
http_port = 11000
peer_port = 12000
native_port = 13000
"""
SECOND = NODE.replace("id = 0", "id = 1").replace("node0", "node1").replace("000\n", "001\n")


def load(
    directory: Path,
    text: str,
    *overrides: str,
    environment: dict[str, str] | None = None,
    nodes_max: int | None = None,
) -> Config:
    path = directory / "test.toml"
    path.write_text(text)
    return config.load(path, environment=environment or {}, overrides=overrides, nodes_max=nodes_max)


def faults(
    directory: Path,
    text: str,
    *overrides: str,
    environment: dict[str, str] | None = None,
    nodes_max: int | None = None,
) -> list[str]:
    with pytest.raises(ConfigInvalid) as caught:
        load(directory, text, *overrides, environment=environment, nodes_max=nodes_max)
    assert str(caught.value).startswith(str(directory / "test.toml"))
    return caught.value.faults


@pytest.mark.parametrize(("name", "nodes"), [("local", 5), ("single", 1), ("production", 5)])
def test_delivered_files_are_valid(name: str, nodes: int) -> None:
    loaded = config.load(PROJECT / "config" / f"{name}.toml", environment={})
    assert len(loaded.nodes) == nodes
    assert [node.id for node in loaded.nodes] == list(range(nodes))


def test_local_file_shows_the_defaults(tmp_path: Path) -> None:
    """The comments in config/local.toml claim that its values are the defaults."""
    local = config.load(PROJECT / "config" / "local.toml", environment={})
    plain = load(tmp_path, NODE)
    for section in ("cluster", "raft", "log", "disk", "storage", "api", "supervisor", "monitor", "logging"):
        assert getattr(local, section) == getattr(plain, section), section
    assert local.data_path == PROJECT / "data"
    ports = [(node.http_port, node.peer_port, node.native_port) for node in local.nodes]
    assert ports == [(11000 + i, 12000 + i, 13000 + i) for i in range(5)]


def test_members_become_addresses(tmp_path: Path) -> None:
    """TOML's array of tables becomes a tuple of frozen dataclasses."""
    loaded = load(tmp_path, NODE + SECOND)
    assert isinstance(loaded.nodes, tuple)
    assert loaded.nodes[1] == NodeAddress(
        id=1, name="node1", host="127.0.0.1", http_port=11001, peer_port=12001, native_port=13001
    )
    assert loaded.node(0).peers == (loaded.nodes[1],)


@pytest.mark.parametrize(
    ("line", "fault"),
    [
        ('tick_ms = "20"', "raft.tick_ms: must be a valid integer (value '20')"),
        ("tick_ms = true", "raft.tick_ms: must be a valid integer (value True)"),
        ("tick_ms = 20.0", "raft.tick_ms: must be a valid integer (value 20.0)"),
        ("tick_ms = 2020-01-01", "raft.tick_ms: must be a valid integer"),
        ("tick_ms = [1]", "raft.tick_ms: must be a valid integer"),
        ("tick_ms = nan", "raft.tick_ms: must be a valid integer (value nan)"),
        ("tick_ms = 0", "raft.tick_ms: must be greater than or equal to 1 (value 0)"),
        ("tick_ms = 1001", "raft.tick_ms: must be less than or equal to 1000 (value 1001)"),
        ("ticks = 1", "raft.ticks: unknown field (value 1)"),
    ],
)
def test_types_and_bounds_are_strict(tmp_path: Path, line: str, fault: str) -> None:
    assert faults(tmp_path, f"{NODE}\n[raft]\n{line}") == [fault]


@pytest.mark.parametrize(
    ("old", "new", "fault"),
    [
        ("http_port = 11000", 'http_port = "11000"', "node.0.http_port: must be a valid integer (value '11000')"),
        (
            "http_port = 11000",
            "http_port = 70000",
            "node.0.http_port: must be less than or equal to 65535 (value 70000)",
        ),
        ("peer_port = 12000\n", "", "node.0.peer_port: field required"),
        ("id = 0", "id = false", "node.0.id: must be a valid integer (value False)"),
        ('name = "node0"', 'name = "../up"', "node.0.name: must be 1 to 32 lower-case letters, digits"),
        (
            'host = "127.0.0.1"',
            'host = "http://a"',
            "node.0.host: must be a host name or an IP address, without a port (value 'http://a')",
        ),
        ('host = "127.0.0.1"', 'host = "fe80::1%eth0"', "node.0.host: must not be a link-local"),
        ('host = "127.0.0.1"', "host = 2020-01-01", "node.0.host: must be a valid string"),
    ],
)
def test_faults_of_members_are_named_by_their_place(tmp_path: Path, old: str, new: str, fault: str) -> None:
    """Error messages use the name `node`, because the table is called [[node]] in the file."""
    (found,) = faults(tmp_path, NODE.replace(old, new))
    assert found.startswith(fault)


def test_all_faults_are_reported_together(tmp_path: Path) -> None:
    """Users should not need five attempts to find five errors, so an error in one section does not hide those in
    others.
    """
    text = (
        'data_dir = 5\ncolour = "red"\nlogging = 3\n'
        + NODE.replace("id = 0", 'id = "0"')
        + "[raft]\nheartbeat_ms = 200\n[supervisor]\nbackoff_min_ms = 9000\n[storage]\ncache_bytes = 1\n"
    )
    found = faults(tmp_path, text, "api.nothing=1", "broken", environment={"VAULTDB_MONITOR__PORT": "0"})
    expected = [
        "--set broken: must have the form section.field=value",
        "node.0.id: must be a valid integer (value '0')",
        "data_dir: must be a valid string (value 5)",
        "raft: election_timeout_min_ms 300 must be at least three times heartbeat_ms 200",
        f"storage.cache_bytes: must be greater than or equal to {64 * limits.KIB} (value 1)",
        "api.nothing: unknown field (value 1), from --set api.nothing=1",
        "supervisor: backoff_max_ms 5000 must be at least backoff_min_ms 9000",
        "monitor.port: must be greater than or equal to 1 (value 0), from VAULTDB_MONITOR__PORT",
        "logging: is not a section (value 3)",
        "colour: unknown field (value 'red')",
    ]
    assert sorted(found) == sorted(expected)


@pytest.mark.parametrize(
    ("text", "fault"),
    [
        ("", "node: no nodes are configured; at least one [[node]] table is needed"),
        ("node = 3", "node: must be a valid array (value 3)"),
        ("nodes = 3" + NODE, "nodes: unknown field; define members in [[node]] tables"),
        (NODE + NODE.replace("000\n", "001\n"), "node: id 0 is used twice; name 'node0' is used twice"),
        (NODE + SECOND.replace("12001", "11000"), "node: address '127.0.0.1:11000' is used twice"),
        (NODE.replace("12000", "13000"), "node: address '127.0.0.1:13000' is used twice"),
        (NODE + "[monitor]\nport = 12000", "monitor.port: 12000 is also a port of node0"),
        (
            NODE + "[monitor]\nwrites = true",
            "monitor.writes: needs tokens = true in [security], because otherwise anyone could change keys",
        ),
        (NODE + "[raft]\nheartbeat_ms = 5", "raft: heartbeat_ms 5 must be at least tick_ms 10"),
        (
            NODE + "[raft]\nelection_timeout_max_ms = 300",
            "raft: election_timeout_max_ms 300 must be greater than election_timeout_min_ms 300",
        ),
    ],
)
def test_relations_between_fields(tmp_path: Path, text: str, fault: str) -> None:
    assert faults(tmp_path, text) == [fault]


@pytest.mark.parametrize(
    ("content", "fault"),
    [
        (b"a = = b", "the file is not valid TOML"),
        (b"a = 1\r\nb = '\xe4'\r\n", "line 2 has a character that is not UTF-8 (0xe4); save the file as UTF-8"),
        (NODE.encode("utf-16"), "is encoded as UTF-16; save it as UTF-8, for example with `iconv -f UTF-16"),
        (NODE.encode("utf-16-le"), "is encoded as UTF-16"),
        (None, "the file cannot be read"),
    ],
)
def test_a_file_that_cannot_be_read(tmp_path: Path, content: bytes | None, fault: str) -> None:
    path = tmp_path / "test.toml"
    if content is not None:
        path.write_bytes(content)
    with pytest.raises(ConfigInvalid, match=re.escape(fault)):
        config.load(path, environment={})


def test_a_file_is_read_as_editors_on_windows_write_it(tmp_path: Path) -> None:
    """Notepad and PowerShell put a byte order mark before the text."""
    path = tmp_path / "test.toml"
    for line_end in ("\n", "\r\n", "\r"):
        path.write_bytes(codecs.BOM_UTF8 + NODE.replace("\n", line_end).encode())
        assert config.load(path, environment={}).node(0).name == "node0"


@pytest.mark.parametrize(
    ("line", "hint"),
    [
        ("name = “single”", '“ is not a valid quotation mark in TOML; use "'),
        ("name = `single`", '` is not a valid quotation mark in TOML; use "'),
        ('name =\u00a0"single"', "the line contains an invisible character, '\\xa0'"),
        ('name: "single"', "use = instead of : to set a value"),
        ("pre_vote = True  # “as ever”", "true and false must be in lower case"),
    ],
)
def test_a_syntax_error_is_reported_with_its_line(tmp_path: Path, line: str, hint: str) -> None:
    (fault,) = faults(tmp_path, f"data_dir = 'd'\n{line}\n")
    assert fault.startswith("the file is not valid TOML: ")
    assert fault.endswith(f"(at line 2, column {fault.partition('column ')[2].partition(')')[0]}) in `{line}`; {hint}")


def test_a_file_that_ends_too_soon_has_no_line_to_show(tmp_path: Path) -> None:
    assert faults(tmp_path, "a = [1,") == ["the file is not valid TOML: Invalid value (at end of document)"]


def test_hosts_of_every_kind_become_addresses(tmp_path: Path) -> None:
    """An IPv6 address is enclosed in brackets in URLs and before a port. In the file, the brackets are optional."""
    loaded = load(tmp_path, NODE.replace("127.0.0.1", "[2001:DB8::0:1]") + '[monitor]\nhost = "::1"')
    (node,) = loaded.nodes
    assert node.host == "2001:db8::1"
    assert (loaded.url_of(node), node.peer_address) == ("http://[2001:db8::1]:11000", "[2001:db8::1]:12000")
    assert loaded.monitor.address == "[::1]:11100"


def test_a_node_may_listen_elsewhere_than_at_its_host(tmp_path: Path) -> None:
    """`listen` does not change the node's advertised address, because older releases also read files that contain
    addresses.
    """
    plain, listening = load(tmp_path, NODE), load(tmp_path, NODE + 'listen = "[::0]"\n')
    assert listening.nodes == plain.nodes
    assert [loaded.node(0).listen_host for loaded in (plain, listening)] == ["127.0.0.1", "::"]
    assert faults(tmp_path, NODE + 'listen = "a b"\n') == [
        "listen.node0: must be a host name or an IP address, without a port (value 'a b')"
    ]
    assert faults(tmp_path, 'listen = "::"\n' + NODE) == [
        "listen: not allowed at the top level; set it in a [[node]] table"
    ]


def test_one_address_in_two_spellings_is_used_twice(tmp_path: Path) -> None:
    second = SECOND.replace("127.0.0.1", "0:0::1").replace("11001", "11000")
    assert faults(tmp_path, NODE.replace("127.0.0.1", "::1") + second) == ["node: address '[::1]:11000' is used twice"]


def test_later_sources_win(tmp_path: Path) -> None:
    """In increasing order of precedence, the sources are the defaults, the file, the environment and the flags."""
    text = NODE + "[raft]\nheartbeat_ms = 40\nelection_timeout_min_ms = 400\nelection_timeout_max_ms = 900"
    loaded = load(
        tmp_path,
        text,
        "raft.election_timeout_min_ms=500",
        environment={"VAULTDB_RAFT__ELECTION_TIMEOUT_MIN_MS": "450", "VAULTDB_RAFT__ELECTION_TIMEOUT_MAX_MS": "800"},
    )
    raft = loaded.raft
    assert (raft.tick_ms, raft.heartbeat_ms, raft.election_timeout_min_ms, raft.election_timeout_max_ms) == (
        10, 40, 500, 800,
    )  # fmt: skip


def test_overrides_are_typed_like_toml(tmp_path: Path) -> None:
    """Quotes are optional for strings, a quoted number is a string, and a value cannot inject a second TOML
    statement.
    """
    assert load(tmp_path, NODE, "logging.level=debug").logging.level == "debug"
    assert load(tmp_path, NODE, 'cluster.name="42"').cluster.name == "42"
    assert load(tmp_path, NODE, "storage.cache_bytes=1_000_000").storage.cache_bytes == 1_000_000
    assert faults(tmp_path, NODE, 'raft.tick_ms="20"')[0].startswith("raft.tick_ms: must be a valid integer")
    assert faults(tmp_path, NODE, "raft.tick_ms=20\nx = 1")[0].startswith("raft.tick_ms: must be a valid integer")
    assert faults(tmp_path, NODE, "node.0.id=3") == [
        "--set node.0.id=3: members can be set only in the configuration file"
    ]
    assert faults(tmp_path, NODE, "data_dir.x=3") == ["--set data_dir.x=3: data_dir is not a section"]


PATHS = [
    "/srv/\N{GRINNING FACE}",
    "/srv/\U00020bb7",
    '/srv/a "b"',
    "/srv/it's",
    "/srv/a\\b\\u0041",
    "/srv/a\nb = 1",
    "/srv/\x7f",
    "2024",
    "1979-05-27",
    "true",
]


@pytest.mark.parametrize("path", PATHS, ids=ascii)
def test_a_directory_may_have_any_name(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, path: str) -> None:
    """The path is used literally, however TOML would parse it. Planted bug: the data silently goes to another
    directory.
    """
    monkeypatch.chdir(tmp_path)
    file = tmp_path / "test.toml"
    file.write_text(NODE)
    expected = tmp_path / path
    assert config.load(file, environment={"VAULTDB_DATA_DIR": "/else"}, data_dir=path).data_path == expected
    assert load(tmp_path, NODE, f"data_dir={path}").data_path == expected
    assert load(tmp_path, NODE, environment={"VAULTDB_DATA_DIR": path}).data_path == expected


def test_values_that_are_not_valid_text_are_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Python represents bytes that are not UTF-8 as surrogates, and RocksDB does not accept such paths."""
    path = "/srv/\udcff"
    assert faults(tmp_path, NODE, f"data_dir={path}") == [f"--set data_dir={path}: the setting is not UTF-8 text"]
    assert faults(tmp_path, NODE, "\udcff=1") == ["--set \udcff=1: the setting is not UTF-8 text"]
    assert faults(tmp_path, NODE, environment={"VAULTDB_DATA_DIR": path}) == [
        "VAULTDB_DATA_DIR: the setting is not UTF-8 text"
    ]
    with pytest.raises(ConfigInvalid, match="data_dir: must be a path in UTF-8"):
        config.load(tmp_path / "test.toml", environment={}, data_dir=path)
    assert faults(tmp_path, f'data_dir = "a\\u0000b"{NODE}')[0].startswith("data_dir: must not contain a NUL character")
    monkeypatch.setattr(tempfile, "tempdir", "/\udcff")
    assert faults(tmp_path, NODE) == ["TMPDIR: must be a path in UTF-8 (value '/\\udcff')"]


def test_variables_from_a_file_with_line_ends_of_windows(tmp_path: Path) -> None:
    loaded = load(tmp_path, NODE, environment={"VAULTDB_RAFT__TICK_MS": "20\r", "VAULTDB_CLUSTER__NAME": "north\r"})
    assert (loaded.raft.tick_ms, loaded.cluster.name) == (20, "north")


def test_only_own_environment_variables_count(tmp_path: Path) -> None:
    loaded = load(tmp_path, NODE, environment={"VAULT_RAFT__TICK_MS": "20", "RAFT__TICK_MS": "20", "PATH": "/bin"})
    assert loaded.raft.tick_ms == 10


@pytest.mark.parametrize("service", ["VAULTDB", "VAULTDB_NODE0", "VAULTDB_RAFT"])
def test_kubernetes_service_variables_are_ignored(tmp_path: Path, service: str) -> None:
    """Kubernetes sets these variables in every container, so a Service named vaultdb would otherwise prevent all nodes
    from starting.
    """
    variables = {
        f"{service}_SERVICE_HOST": "10.96.0.17",
        f"{service}_SERVICE_PORT": "11000",
        f"{service}_SERVICE_PORT_HTTP_API": "11000",
        f"{service}_PORT": "tcp://10.96.0.17:11000",
        f"{service}_PORT_11000_TCP": "tcp://10.96.0.17:11000",
        f"{service}_PORT_11000_TCP_PROTO": "tcp",
        f"{service}_PORT_11000_TCP_PORT": "11000",
        f"{service}_PORT_11000_TCP_ADDR": "10.96.0.17",
    }
    assert load(tmp_path, NODE, environment={**variables, "VAULTDB_MONITOR__PORT": "11200"}).monitor.port == 11200


def test_client_variables_are_ignored(tmp_path: Path) -> None:
    """These variables may be set for all programs on a machine, including the nodes."""
    assert load(tmp_path, NODE, environment={"VAULTDB_NODES": "10.0.0.1,10.0.0.2"}).nodes


def test_a_variable_that_only_resembles_a_kubernetes_one_is_an_error(tmp_path: Path) -> None:
    """A user who tries to set a port this way must get an error, because the variable has no effect."""
    assert faults(tmp_path, NODE, environment={"VAULTDB_PORT": "11000"}) == [
        "port: unknown field (value 11000), from VAULTDB_PORT"
    ]


def test_nodes_max_keeps_the_first_nodes(tmp_path: Path) -> None:
    assert [node.id for node in load(tmp_path, NODE + SECOND, nodes_max=1).nodes] == [0]
    assert faults(tmp_path, NODE + SECOND, nodes_max=3) == [
        "--nodes 3: must be from 1 to 2, the number of nodes in the file"
    ]
    assert faults(tmp_path, NODE + SECOND, nodes_max=0) == [
        "--nodes 0: must be from 1 to 2, the number of nodes in the file"
    ]


def test_a_relative_data_directory_is_resolved_against_the_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A command finds the same data from any working directory. A path in an override is relative to the working
    directory.
    """
    (tmp_path / "here").mkdir()
    monkeypatch.chdir(tmp_path / "here")
    assert load(tmp_path, 'data_dir = "d"' + NODE).data_path == tmp_path / "d"
    assert load(tmp_path, NODE).data_path == tmp_path / "data"
    assert load(tmp_path, NODE, "data_dir=d").data_path == tmp_path / "here" / "d"
    assert load(tmp_path, 'data_dir = "/var/lib/v"' + NODE).data_path == Path("/var/lib/v")


def test_runtime_directory_follows_the_data(tmp_path: Path) -> None:
    """All paths to the same data directory share one socket directory, and different data directories have different
    ones.
    """
    one, same, other = (load(tmp_path, NODE, f"data_dir={tmp_path}/{name}") for name in ("a", "b/../a", "b"))
    assert one.runtime_dir == same.runtime_dir != other.runtime_dir
    assert one.node(0).consensus_endpoint == f"ipc://{one.runtime_dir}/node0/consensus"


def test_socket_paths_have_a_limit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The kernel limits the path of a Unix socket to 107 bytes. A path of that length is accepted, and a longer one is
    rejected.
    """
    spare = limits.IPC_PATH_BYTES_MAX - len(str(load(tmp_path, NODE).runtime_dir / "node0" / "consensus"))
    base = tempfile.gettempdir()
    monkeypatch.setattr(tempfile, "tempdir", f"{base}/{'x' * (spare - 1)}")
    load(tmp_path, NODE)
    monkeypatch.setattr(tempfile, "tempdir", f"{base}/{'x' * spare}")
    assert faults(tmp_path, NODE) == [
        "TMPDIR: the socket path would have 108 bytes; the limit is 107, so set TMPDIR to a shorter path"
    ]


def test_unknown_node_id(tmp_path: Path) -> None:
    with pytest.raises(ConfigInvalid, match="7 is not a member; the configured node ids are 0, 1"):
        load(tmp_path, NODE + SECOND).node(7)


SECURITY = """
[security]
cert_file = "keys/{name}.crt"
key_file = "/etc/keys/{name}.key"
"""


def test_key_files_are_relative_to_the_configuration_and_named_after_the_node(tmp_path: Path) -> None:
    security = load(tmp_path, SECURITY + NODE).security
    assert security.cert_of("node0") == (f"{tmp_path}/keys/node0.crt", "/etc/keys/node0.key")
    assert security.http_scheme == "https"
    assert load(tmp_path, NODE).security.http_scheme == "http"


def test_half_of_a_secure_configuration_is_refused(tmp_path: Path) -> None:
    """Otherwise, users could mistake an incomplete configuration for a secure one."""
    assert faults(tmp_path, '[security]\ncert_file = "a"\npeers_file = "b"\nclient_certs = "required"\n' + NODE) == [
        "security: cert_file and key_file must be set together; peer_key_file and peers_file must be set together;"
        " client_certs 'required' needs cert_file and ca_file"
    ]


def test_client_variables_are_not_treated_as_settings(tmp_path: Path) -> None:
    environment = {"VAULTDB_CACERT": "ca.crt", "VAULTDB_CERT": "me.pem", "VAULTDB_NODES": "a"}
    assert load(tmp_path, NODE, environment=environment) == load(tmp_path, NODE)


WEBHOOK = """
[[monitor.webhook]]
format = "slack"
url_file = "keys/hook"
"""


def test_receivers_of_alerts_are_tables_of_the_monitor(tmp_path: Path) -> None:
    (webhook,) = load(tmp_path, NODE + WEBHOOK).monitor.webhook
    assert (webhook.format, webhook.url_file) == ("slack", str(tmp_path / "keys" / "hook"))


@pytest.mark.parametrize(
    ("text", "fault"),
    [
        ("[[monitor.webhook]]", "monitor.webhook.0: url or url_file is required"),
        (
            '[[monitor.webhook]]\nformat = "pagerduty"',
            'monitor.webhook.0: format "pagerduty" and key_file must be set together',
        ),
        ('[monitor.mail]\nto = ["a@b.c"]', "monitor.mail: `sender` is required when `to` is set"),
        (
            '[monitor.mail]\nto = ["a"]',
            "monitor.mail.to.0: must be an email address such as oncall@example.com (value 'a')",
        ),
        (
            '[monitor.heartbeat]\nurl = "ftp://s3cret"',
            "monitor.heartbeat.url: must be a URL like https://example.com/path, in ASCII and without spaces",
        ),
        (
            '[monitor.heartbeat]\nurl = "https://me:s3cret@example.com"',
            "monitor.heartbeat.url: must not contain a user name or password",
        ),
    ],
)
def test_receivers_of_alerts_are_complete(tmp_path: Path, text: str, fault: str) -> None:
    """A URL may be a secret, so error messages never include it."""
    assert faults(tmp_path, f"{NODE}{text}") == [fault]


def test_the_receivers_of_the_documentation_are_valid(tmp_path: Path) -> None:
    """The documented examples are valid in combination, and so are the commented-out ones in config/local.toml."""
    examples = [block.text for block in blocks("docs/operating/alerts.md") if block.language == "toml"]
    monitor = load(tmp_path, "\n".join([NODE, *examples])).monitor
    assert [webhook.format for webhook in monitor.webhook] == ["slack", "pagerduty", "json"]
    assert monitor.mail.to
    assert monitor.heartbeat.url_file
    text = (PROJECT / "config" / "local.toml").read_text(encoding="utf-8")
    reference = re.sub("^# ?", "", text[text.index("# [[monitor.webhook]]") : text.index("[logging]")], flags=re.M)
    shown = load(tmp_path, NODE + reference).monitor
    assert shown.webhook[0].url
    assert shown.mail.to
    assert shown.heartbeat.url


def test_alert_receivers_can_be_set_only_in_the_file(tmp_path: Path) -> None:
    """Promise: someone who can only set environment variables or flags cannot redirect alerts."""
    environment = {"VAULTDB_MONITOR__HEARTBEAT__URL": "https://example.com"}
    assert faults(tmp_path, NODE, 'monitor.mail.to=["a@b.c"]', environment=environment) == [
        "VAULTDB_MONITOR__HEARTBEAT__URL: alert receivers can be set only in the configuration file",
        "--set monitor.mail.to: alert receivers can be set only in the configuration file",
    ]


LINKED = '[security]\ncert_file = "keys/{name}.crt"\nkey_file = "keys/{name}.key"\n' + NODE


@pytest.mark.parametrize("given", ["mount/test.toml", "mount/..data/test.toml", "link.toml"])
def test_paths_are_relative_to_the_mount_point_of_a_config_map(tmp_path: Path, given: str) -> None:
    mount = tmp_path / "mount"
    (mount / "..2026_01").mkdir(parents=True)
    (mount / "..2026_01/test.toml").write_text(LINKED)
    (mount / "..data").symlink_to("..2026_01")
    (mount / "test.toml").symlink_to("..data/test.toml")
    (tmp_path / "link.toml").symlink_to("mount/test.toml")
    loaded = config.load(tmp_path / given, environment={})
    assert (loaded.data_dir, loaded.security.cert_file) == (f"{mount}/data", f"{mount}/keys/{{name}}.crt")


@pytest.mark.parametrize(
    ("with_keys", "used"), [([], "real"), (["real"], "real"), (["real", "linked"], "real"), (["linked"], "linked")]
)
def test_files_next_to_the_target_of_a_link_come_first(tmp_path: Path, with_keys: list[str], used: str) -> None:
    """Released versions looked only next to the link's target. The data directory is always resolved there."""
    for place in ("real", "linked"):
        (tmp_path / place / "keys").mkdir(parents=True)
    for place in with_keys:
        (tmp_path / place / "keys/node0.crt").touch()
    (tmp_path / "real/test.toml").write_text(LINKED)
    (tmp_path / "linked/test.toml").symlink_to("../real/test.toml")
    loaded = config.load(tmp_path / "linked/test.toml", environment={})
    assert loaded.data_dir == f"{tmp_path}/real/data"
    assert loaded.security.cert_file == f"{tmp_path}/{used}/keys/{{name}}.crt"


def test_learners_and_spares(tmp_path: Path) -> None:
    assert load(tmp_path, NODE + 'site = "east"' + SECOND + "spare = true").learners == {1}
    assert "at least one must be a voter" in faults(tmp_path, NODE + "learner = true")[0]
    assert "a spare cannot have" in faults(tmp_path, NODE + SECOND + "spare = true\nlearner = false")[0]
    assert faults(tmp_path, NODE + 'leader_priority = "high"')[0].startswith("node.node0.leader_priority: must be")
