"""The JSON replies about nodes, the cluster and tokens. health/status_model.py has those of the status and members."""

from typing import Annotated, Literal, NotRequired

from typing_extensions import TypedDict

from vaultdb import config
from vaultdb.api.http.models.replies import AtRevision, Base64, doc, example
from vaultdb.api.http.protocol import json_body

Accuracy = Annotated[Literal["exact", "estimate", "at_least"], doc("`at_least` means that sampling is incomplete.")]
Prefixes = Annotated[list[str], doc("Key prefixes. An empty prefix matches all keys.")]
Formats = Annotated[dict[str, int], doc("The version of each format, such as `log` and `commands`.")]
_RIGHTS = {"read": ["prices/"], "write": [], "purge": [], "may": []}
_TOKEN = {"name": "desk", "role": None, **_RIGHTS, "expires_ms": 0, "created_ms": 1_700_000_000_000}


@json_body.model()
class NoFields(TypedDict): ...


class IndexEntry(TypedDict):
    path: str
    methods: list[str]
    what: str


class Index(TypedDict):
    name: str
    version: str
    routes: list[IndexEntry]
    links: dict[str, str]


@example(live=True)
class Live(TypedDict):
    live: Literal[True]


@example(ready=True)
class Ready(TypedDict):
    ready: Literal[True]


@example(level="debug", configured="info")
class LogLevel(TypedDict):
    level: config.LogLevel
    configured: config.LogLevel


@example(applied_index=5000, revision=4711, keys=3, digest="5d1f2a")
class Digest(AtRevision):
    applied_index: int
    keys: int
    digest: str


class Size(TypedDict):
    keys: int
    bytes: Annotated[int, doc("The length of the keys and their values, before compression.")]


class UsageEntry(Size):
    name: NotRequired[Annotated[str, doc("A key, or the whole prefix of a folder.")]]
    name_base64: NotRequired[Base64]
    folder: bool
    accuracy: Accuracy


class Usage(AtRevision, Size):
    prefix: str
    accuracy: Accuracy
    entries: list[UsageEntry]
    other: Annotated[Size, doc("The part of the total that is in none of the entries.")]
    next: NotRequired[Annotated[str | None, doc("With `order=name`, send it as `start` for the next page.")]]
    next_base64: NotRequired[Base64]


class Disk(TypedDict):
    """Data, history and retained changes are measured before compression. The other sizes are those of files."""

    node: str
    data_accuracy: Accuracy
    data_bytes: int
    history_bytes: int
    retained_bytes: int
    database_bytes: int
    log_bytes: int
    snapshot_bytes: int
    free_bytes: int
    reserve_bytes: int


@example(state="running", progress=0.0, error=None)
class Compaction(TypedDict):
    state: Literal["idle", "running", "done", "failed"]
    progress: Annotated[float, doc("The share of the database that has been rewritten, from 0 to 1.")]
    error: str | None


@example(leader=2, term=5)
class Leader(TypedDict):
    leader: int
    term: int


class Finding(TypedDict):
    code: str
    sentence: str
    severity: Literal["critical", "warning", "info"]
    node: str | None
    part: str | None
    command: str | None
    host: str | None
    since_ms: int | None


@example(observer="node0", serves=True, leader="node0", findings=[])
class Health(TypedDict):
    observer: str
    serves: bool
    leader: str | None
    findings: list[Finding]


class MemberVersions(TypedDict):
    id: int
    name: str | None
    release: str | None
    newest: Formats | None


class Versions(TypedDict):
    in_use: Formats
    newest: Formats
    obstacles: list[str]
    members: list[MemberVersions]


@example(owner="vault0", timeline="first")
class Archiver(TypedDict):
    owner: Annotated[str | None, doc("The archiver that holds the lease.")]
    timeline: Annotated[str | None, doc("Null unless the caller holds the lease.")]


@example(released=True)
class Released(TypedDict):
    released: bool


class Limits(TypedDict):
    """The rates per second, and the number of connections, that each node allows. Null means no limit."""

    reads: int | None
    writes: int | None
    written_bytes: int | None
    connections: int | None


class LimitsSet(AtRevision):
    name: str
    limits: Limits


class Role(TypedDict):
    name: str
    read: Prefixes
    write: Prefixes
    purge: Prefixes
    may: Annotated[list[str], doc("The cluster operations that are allowed.")]
    limits: NotRequired[Limits]


@example(roles=[{"name": "desk", **_RIGHTS}])
class Roles(TypedDict):
    roles: list[Role]


@example(name="desk", **_RIGHTS, revision=4711)
class RoleSet(Role, AtRevision): ...


@example(**_TOKEN)
class Token(Role):
    role: str | None
    expires_ms: Annotated[int, doc("Milliseconds since the Unix epoch, or 0 if the token does not expire.")]
    created_ms: int


@example(tokens=[_TOKEN])
class Tokens(TypedDict):
    tokens: list[Token]


@example(**_TOKEN, token="…", revision=4711)
class TokenCreated(Token, AtRevision):
    token: Annotated[str, doc("The secret. It is never shown again.")]


@example(name="desk", revision=4711)
class Removed(AtRevision):
    name: str


class _Client(TypedDict):
    token: str | None
    address: str | None
    name: str | None


class ClientLoad(_Client):
    connections: int
    requests_per_s: float
    write_requests_per_s: float
    received_bytes_per_s: float
    sent_bytes_per_s: float
    errors_per_s: float
    refused_per_s: float


class KeyLoad(TypedDict):
    key: str
    key_base64: NotRequired[Base64]
    reads_per_s: float
    writes_per_s: float


class PrefixLoad(TypedDict):
    prefix: str
    prefix_base64: NotRequired[Base64]
    reads_per_s: float
    writes_per_s: float


class SlowRequest(_Client):
    id: int
    time_ms: int
    duration_ms: float
    protocol: Literal["http", "redis"]
    request: Annotated[str, doc("The method and route, or the command.")]
    key: Annotated[str | None, doc("Null if there is none, or if the caller may not read it.")]
    key_base64: NotRequired[Base64]
    status: Annotated[int, doc("The HTTP status, or its equivalent for a Redis reply.")]


class TokenLimits(Limits):
    token: str


class Load(TypedDict):
    node: str
    window_s: Annotated[float, doc("The time over which the rates are averaged.")]
    clients: Annotated[list[ClientLoad], doc("Busiest first. A row without a token or address sums up the rest.")]
    keys: Annotated[list[KeyLoad], doc("Estimated from a sample, busiest first.")]
    prefixes: list[PrefixLoad]
    hidden_keys: Annotated[int, doc("The number of busy keys that the caller may not read.")]
    slow: Annotated[list[SlowRequest], doc("The latest slow requests, newest first.")]
    limits: list[TokenLimits]
