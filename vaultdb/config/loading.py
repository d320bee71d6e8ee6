"""Reads the configuration from its sources, and reports all errors in it at once."""

from __future__ import annotations

import dataclasses
import glob
import json
import os
import re
import tempfile
import tomllib
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, get_type_hints

from pydantic import TypeAdapter, ValidationError

from vaultdb import limits
from vaultdb.config.configuration import Config
from vaultdb.config.sections import NodeAddress, NodePlacement
from vaultdb.errors import ConfigInvalid

ENVIRONMENT_PREFIX = "VAULTDB_"
_KUBERNETES_VARIABLE = re.compile(
    r"VAULTDB_(\w*[A-Z0-9]_)?(SERVICE_HOST=|SERVICE_PORT(_\w+)?=|PORT_\d+_[A-Z]+(_PROTO|_PORT|_ADDR)?=|PORT=\w+://)"
)
"""Matches the variables that Kubernetes sets in every container for a Service called vaultdb or vaultdb-…."""
_CLIENT_VARIABLES = (
    "VAULTDB_NODES",
    "VAULTDB_CACERT",
    "VAULTDB_CERT",
    "VAULTDB_TOKEN",
    "VAULTDB_TOKEN_FILE",
    "VAULTDB_CLIENT_NAME",
)
"""The variables of the client (client/environment.py). They may be set machine-wide, and are not settings of a node."""

_CONFIG: TypeAdapter[Config] = TypeAdapter(Config)


def node_address(fields: Mapping[str, Any], source: str) -> NodeAddress:
    """Validate a table like [[node]]. Raises ConfigInvalid, which names `source` and lists every error."""
    try:
        return NodeAddress(**fields)
    except ValidationError as error:
        raise ConfigInvalid(
            source, [_format_error(f["loc"], f["msg"], f["input"], {}) for f in error.errors()]
        ) from error


def with_nodes(config: Config, nodes: Sequence[NodeAddress], source: str) -> Config:
    """Return a copy of `config` with other members. Raises ConfigInvalid, which names `source` and lists every
    error.
    """
    try:
        changed = dataclasses.replace(config, nodes=tuple(nodes))
    except ValidationError as error:
        raise ConfigInvalid(
            source, [_format_error(f["loc"], f["msg"], f["input"], {}) for f in error.errors()]
        ) from error
    if faults := _check_across_sections(changed):
        raise ConfigInvalid(source, faults)
    return changed


def load(
    path: str | Path,
    *,
    environment: Mapping[str, str] | None = None,
    overrides: Sequence[str] = (),
    nodes_max: int | None = None,
    data_dir: str | None = None,
) -> Config:
    """Read the file `path`, then apply the environment and `overrides` (each `section.field=value`).

    Only the first `nodes_max` nodes are kept. `data_dir`, if given, overrides all other sources and is used literally.
    Raises ConfigInvalid, which lists every error.
    """
    source = str(path)
    tree = _read(Path(path))
    faults: list[str] = []
    if "nodes" in tree:
        faults.append("nodes: unknown field; define members in [[node]] tables")
    if "listen" in tree:
        faults.append("listen: not allowed at the top level; set it in a [[node]] table")
    if "placement" in tree:
        faults.append("placement: unknown field")
    tree["nodes"] = tree.pop("node", [])
    tree["placement"] = _placement_of(tree["nodes"])
    tree["listen"] = _listen_of(tree["nodes"])
    if nodes_max is not None and isinstance(tree["nodes"], list):
        if not 1 <= nodes_max <= len(tree["nodes"]):
            faults.append(
                f"--nodes {nodes_max}: must be from 1 to {len(tree['nodes'])}, the number of nodes in the file"
            )
        else:
            tree["nodes"] = tree["nodes"][:nodes_max]
    origins: dict[str, str] = {}
    for origin, dotted, value in _assignments(os.environ if environment is None else environment, overrides):
        origins[dotted] = origin
        faults += _assign(tree, origin, dotted.split("."), value)
    if isinstance(api := tree.get("api"), dict) and "cache_bytes" in api:
        api.setdefault("cache_percent", 0)
    if data_dir is not None:
        tree["data_dir"], origins["data_dir"] = data_dir, "--data"
    if not _is_unicode(tree["data_dir"]):  # RocksDB accepts only UTF-8 paths
        raise ConfigInvalid(source, [*faults, f"data_dir: must be a path in UTF-8 (value {tree['data_dir']!r})"])
    try:
        # Strict validation accepts an array for a tuple and an object for a dataclass only in JSON mode.
        config = _CONFIG.validate_json(json.dumps(tree, default=_not_json))
    except ValidationError as error:
        faults += [_format_error(fault["loc"], fault["msg"], fault["input"], origins) for fault in error.errors()]
        raise ConfigInvalid(source, faults) from error
    faults += _check_across_sections(config)
    if len(config.learners) == len(config.nodes):
        faults.append("node: all nodes are learners; at least one must be a voter")
    if faults:
        raise ConfigInvalid(source, faults)
    return config


def _read(path: Path) -> dict[str, Any]:
    """Parse the file, and resolve its relative paths against its directory."""
    try:
        text = _text_of(path)
        tree = tomllib.loads(text)
    except OSError as error:
        raise ConfigInvalid(str(path), [f"the file cannot be read: {error.strerror}"]) from error
    except tomllib.TOMLDecodeError as error:
        raise ConfigInvalid(
            str(path), [f"the file is not valid TOML: {error}{_typo_hint(text, str(error))}"]
        ) from error
    directory = _directory_of(path)
    if tree.setdefault("data_dir", "data") == "":
        tree["data_dir"] = "."
    _resolve_paths(tree, directory, path.absolute().parent)
    return tree


def _directory_of(path: Path) -> Path:
    """Return the directory that holds the file, after following symbolic links.

    Kubernetes mounts `file` as a link to `..data/file`, and `..data` as a link to a directory `..<time>`, which it
    deletes at each update. For such a file, the mount point is returned instead of that temporary directory.
    """
    target = path.resolve()
    mounted = Path(*(part for part in target.parts if not part.startswith("..")))
    return mounted.parent if os.path.realpath(mounted) == str(target) else target.parent


def _resolve_paths(table: dict[str, Any], directory: Path, link_directory: Path) -> None:
    """Make the `…_file` and `…_dir` settings in `table` and its nested tables absolute paths, and `archive` too.

    Relative paths are resolved against `directory`. If a file exists only in `link_directory`, which holds the symbolic
    link to the configuration file, that directory is used instead.
    """
    for name, value in table.items():
        # The archiver expands ~ and variables itself, because nodes may lack them.
        is_archive_path = name == "archive" and "://" not in str(value) and not str(value).startswith(("~", "$"))
        if (name.endswith(("_file", "_dir")) or is_archive_path) and isinstance(value, str) and value:
            value = _expanded(name, value, directory)
            is_by_link = name.endswith("_file") and _exists(link_directory, value) and not _exists(directory, value)
            table[name] = str((link_directory if is_by_link else directory) / value)
        for inner in value if isinstance(value, list) else [value]:
            if isinstance(inner, dict):
                _resolve_paths(inner, directory, link_directory)


def _expanded(name: str, path: str, directory: Path) -> str:
    """Expand a leading `~` or variable in the setting `name`, unless the path exists in `directory` as it is written.
    Raises ConfigInvalid for a data directory that cannot be expanded.
    """
    if not path.startswith(("~", "$")) or "\0" in path or _exists(directory, path):
        return path
    expanded = os.path.expanduser(os.path.expandvars(path))
    if name == "data_dir" and expanded.startswith(("~", "$")):
        raise ConfigInvalid(name, [f"{path!r} begins with an unknown user or variable; write the full path"])
    return expanded


def _exists(directory: Path, name: str) -> bool:
    """Return whether the file `name` exists in `directory`. The placeholder {name} in it matches the name of any
    node.
    """
    return "\0" not in name and bool(glob.glob(glob.escape(name).replace("{name}", "*"), root_dir=directory))


def _listen_of(nodes: object) -> dict[str, object]:
    """Remove `listen` from the [[node]] tables, and return its values by node name."""
    tables = [table for table in nodes if isinstance(table, dict)] if isinstance(nodes, list) else []
    return {str(table.get("name")): table.pop("listen") for table in tables if "listen" in table}


def _placement_of(nodes: object) -> dict[str, object]:
    """Remove the fields of NodePlacement from the [[node]] tables, and return them by node name."""
    names = [field.name for field in dataclasses.fields(NodePlacement)]
    found: dict[str, object] = {}
    for table in nodes if isinstance(nodes, list) else ():
        if isinstance(table, dict) and (fields := {name: table.pop(name) for name in names if name in table}):
            found[str(table.get("name"))] = {"learner": fields.get("spare") is True} | fields
    return found


def _text_of(path: Path) -> str:
    """Read the file as UTF-8, accepting any line endings and a byte order mark.

    Raises OSError, or ConfigInvalid if the file has another encoding.
    """
    data = path.read_bytes()
    encoding = json.detect_encoding(data)
    if not encoding.startswith("utf-8"):
        name = encoding[:6].upper()
        advice = f"save it as UTF-8, for example with `iconv -f {name} -t UTF-8`"
        raise ConfigInvalid(str(path), [f"the file is encoded as {name}; {advice}"])
    try:
        return data.decode("utf-8-sig").replace("\r\n", "\n").replace("\r", "\n")
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        fault = f"line {line} has a character that is not UTF-8 (0x{data[error.start]:02x}); save the file as UTF-8"
        raise ConfigInvalid(str(path), [fault]) from error


_TYPOS = (
    (re.compile("[\u2018-\u201f\u00ab\u00bb\u2032\u2033`\u00b4]"), '{0} is not a valid quotation mark in TOML; use "'),
    (re.compile("[^\\S \t\r\n]|[\u200b-\u200f\u2060\ufeff]"), "the line contains an invisible character, {0!a}"),
    (re.compile(r"^\s*[\w.-]+\s*:"), "use = instead of : to set a value"),
    (re.compile(r"=\s*(?i:true|false)\b"), "true and false must be in lower case"),
)
"""Common mistakes of people and editors that make a line invalid TOML, each with a hint."""


def _typo_hint(text: str, fault: str) -> str:
    """Return the line that the parser's error `fault` refers to, with a hint at its probable mistake."""
    place = re.search(r"at line (\d+)", fault)
    if place is None:
        return ""
    line = text.split("\n")[int(place[1]) - 1].strip()
    found = ((typo.search(line.partition("#")[0]), words) for typo, words in _TYPOS)
    hint = next((f"; {words.format(match[0])}" for match, words in found if match), "")
    return f" in `{line[:80]}`{hint}"


def _assignments(environment: Mapping[str, str], overrides: Sequence[str]) -> list[tuple[str, str, str]]:
    """Return the settings from environment variables and `--set` flags, each as (the variable or flag, "section.field",
    value as text). Later entries take precedence.
    """
    found = [
        (name, name.removeprefix(ENVIRONMENT_PREFIX).lower().replace("__", "."), value.removesuffix("\r"))
        # a trailing \r comes from an environment file with CRLF line endings
        for name, value in sorted(environment.items())
        if name.startswith(ENVIRONMENT_PREFIX)
        and name not in _CLIENT_VARIABLES
        and not _KUBERNETES_VARIABLE.match(f"{name}={value}")
    ]
    for override in overrides:
        dotted, _, value = override.partition("=")
        found.append((f"--set {override}", dotted.strip(), value))
    return found


def _assign(tree: dict[str, Any], origin: str, names: list[str], value: str) -> list[str]:
    """Apply one override to `tree`, and return its errors.

    The text is parsed as a TOML value, unless the field is a string.
    """
    if origin.startswith("--set") and "=" not in origin:
        return [f"{origin}: must have the form section.field=value"]
    if names[0] in ("node", "nodes", "listen", "placement"):
        return [f"{origin}: members can be set only in the configuration file"]
    if names[0] == "monitor" and names[1:2] in (["webhook"], ["mail"], ["heartbeat"]):
        return [f"{origin.partition('=')[0]}: alert receivers can be set only in the configuration file"]
    if not _is_unicode(origin + value):
        return [f"{origin}: the setting is not UTF-8 text"]
    parsed = _value_of(value)
    if _takes_string(names) and not isinstance(parsed, str):  # a directory may be called 2024
        parsed = value
    if names[-1].endswith(("_file", "_dir")) and isinstance(parsed, str):
        parsed = _expanded(names[-1], parsed, Path())
    for name in names[:-1]:
        tree = tree.setdefault(name, {})
        if not isinstance(tree, dict):
            return [f"{origin}: {name} is not a section"]
    tree[names[-1]] = parsed
    return []


def _is_unicode(value: object) -> bool:
    """Return False if `value` is a string with surrogates, which Python uses for bytes that are not UTF-8 in arguments,
    paths and the environment.
    """
    return not isinstance(value, str) or not re.search("[\ud800-\udfff]", value)


def _takes_string(names: Sequence[str]) -> bool:
    """Return whether the field at the path `names` is a string."""
    kind: Any = Config
    for name in names:
        kind = get_type_hints(kind).get(name) if dataclasses.is_dataclass(kind) else None
    return kind is str


def _value_of(text: str) -> Any:
    try:
        parsed = tomllib.loads(f"value = {text}")
    except tomllib.TOMLDecodeError:
        return text
    return parsed["value"] if len(parsed) == 1 else text


def _not_json(value: object) -> dict[str, str]:
    """Encode a TOML date or time as an object, so that validation rejects it. No field accepts one."""
    return {"date or time": str(value)}


def _format_error(where: tuple[int | str, ...], message: str, value: object, origins: Mapping[str, str]) -> str:
    dotted = ".".join(str(part) for part in where)
    message = message.removeprefix("Value error, ")
    if message == "Unexpected keyword argument":
        message = "unknown field"
    message = message.replace("Input should be an object", "is not a section").replace("Input should be", "must be")
    is_hidden = isinstance(value, dict | list | tuple) or where[-1:] == ("url",)  # a URL may contain a secret
    shown = "" if is_hidden else f" (value {value!r})"
    origin = f", from {origins[dotted]}" if dotted in origins else ""
    named = re.sub(r"^(nodes|placement)\b", "node", dotted)
    return f"{named}: {message[0].lower()}{message[1:]}{shown}{origin}"


def _check_across_sections(config: Config) -> list[str]:
    """Return the errors that involve more than one section."""
    faults = []
    monitor = (config.monitor.host, config.monitor.port)
    for node in config.nodes:
        if monitor in {(node.host, port) for port in (node.http_port, node.peer_port, node.native_port)}:
            faults.append(f"monitor.port: {monitor[1]} is also a port of {node.name}")
    if config.monitor.writes and not config.security.tokens:
        faults.append("monitor.writes: needs tokens = true in [security], because otherwise anyone could change keys")
    if not _is_unicode(str(config.runtime_dir)):
        faults.append(f"TMPDIR: must be a path in UTF-8 (value {tempfile.gettempdir()!r})")
    longest = max(len(os.fsencode(config.runtime_dir / node.name / "consensus")) for node in config.nodes)
    if longest > limits.IPC_PATH_BYTES_MAX:
        faults.append(
            f"TMPDIR: the socket path would have {longest} bytes; the limit is {limits.IPC_PATH_BYTES_MAX}, so set"
            " TMPDIR to a shorter path"
        )
    return faults
