"""The results of administrative operations, which are also their JSON replies.

The models generate the OpenAPI schemas, and most are also the return types of the node's methods. The status,
members and load have their models in health/, where they are parsed.
"""

from collections.abc import Callable
from typing import Annotated, Any, Literal, NotRequired, TypeVar

from pydantic import ConfigDict, Field, with_config
from typing_extensions import TypedDict

from vaultdb import config

T = TypeVar("T")


def example(**fields: Any) -> Callable[[T], T]:
    decorate: Callable[[Any], Any] = with_config(ConfigDict(json_schema_extra={"examples": [fields]}))
    return decorate


def doc(description: str) -> Any:
    return Field(description=description)


Base64 = Annotated[str, doc("The bytes in base64, if they are not UTF-8.")]
Accuracy = Annotated[Literal["exact", "estimate", "at_least"], doc("`at_least` means that sampling is incomplete.")]
Prefixes = Annotated[list[str], doc("Key prefixes. An empty prefix matches all keys.")]
Formats = Annotated[dict[str, int], doc("The version of each format, such as `log` and `commands`.")]
_RIGHTS = {"read": ["prices/"], "write": [], "purge": [], "may": []}
_TOKEN = {"name": "desk", "role": None, **_RIGHTS, "expires_ms": 0, "created_ms": 1_700_000_000_000}


class AtRevision(TypedDict):
    revision: int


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


class Grant(TypedDict):
    read: Prefixes
    write: Prefixes
    purge: Prefixes
    may: Annotated[list[str], doc("The cluster operations that are allowed.")]
    limits: NotRequired[Limits]


class Role(Grant):
    name: str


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


@example(key="price", revision=4711)
class Purged(AtRevision):
    key: str


class Rule(TypedDict):
    prefix: str
    age_ms: Annotated[int | None, doc("Null means no limit.")]
    count: Annotated[int | None, doc("Null means no limit.")]


@example(rules=[{"prefix": "risk/", "age_ms": None, "count": 10}])
class Rules(TypedDict):
    rules: list[Rule]


@example(prefix="risk/", age_ms=None, count=None, revision=4711)
class RuleSet(Rule, AtRevision): ...


@example(prefix="risk/", revision=4711)
class RuleRemoved(AtRevision):
    prefix: str
