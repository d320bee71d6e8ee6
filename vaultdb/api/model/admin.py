"""Administrative requests: membership, upgrades, backups, the archiver, the log level and retention."""

from __future__ import annotations

from typing import Any, NamedTuple, Protocol

from vaultdb.api.model.levels import ConsistencyLevel
from vaultdb.api.model.results import Fields
from vaultdb.config import LogLevel
from vaultdb.kv.retention import PrefixRule

MEMBERS = "members"
MEMBERS_HERE = "members_here"
CHANGE = "change"
TRANSFER = "transfer"
VERSIONS = "versions"
UPGRADE = "upgrade"
BACKUP = "backup"
LOG_LEVEL = "log_level"
RETENTION, RETAIN, FORGET, PURGE = "retention", "retain", "forget", "purge"
READ_LOG = "read_log"
ARCHIVER_CLAIM, ARCHIVER_RELEASE, ARCHIVER_REPORT = "archiver_claim", "archiver_release", "archiver_report"
ARCHIVER_OPERATIONS = (READ_LOG, ARCHIVER_CLAIM, ARCHIVER_RELEASE, ARCHIVER_REPORT)
USAGE, DISK, COMPACT, COMPACTION = "usage", "disk", "compact", "compaction"
ANY_MEMBER = -1


class UsageSpec(NamedTuple):
    """The parameters of GET /usage, which sums up the number and size of the keys under `prefix`, grouped by their next
    path segment.
    """

    prefix: bytes
    start: bytes
    separator: bytes
    by_name: bool
    """Whether to list the groups of keys in key order. If false, the largest groups are listed."""
    limit: int
    level: ConsistencyLevel


class ArchiverClaim(NamedTuple):
    """A request for the lease that lets one archiver at a time copy the cluster's log."""

    owner: str
    timeline: str
    """The name to give the cluster's timeline (its history of writes in the archive). It is used only if the timeline
    has no name yet, or if its current name equals `abandon`.
    """
    abandon: str | None


class Administration(Protocol):
    """The administrative operations of a `Node`."""

    async def members(self, *, is_stale: bool = False) -> Fields:
        """Return the members as the leader sees them or, with `is_stale`, as this node does."""
        ...

    async def change_members(self, changes: list[Fields]) -> Fields:
        """Add, promote, demote or remove members. A change looks like {"change": "remove", "id": 3}."""
        ...

    async def transfer_leadership(self, member_id: int | None) -> Fields:
        """Make this member the leader. With None, the leader chooses its successor."""
        ...

    async def versions(self) -> Fields:
        """Return the format versions that are in use and those that are supported."""
        ...

    async def upgrade(self) -> Fields:
        """Activate the newest formats that all members support."""
        ...

    async def set_log_level(self, level: LogLevel) -> Fields: ...

    async def retention_rules(self) -> Fields: ...

    async def set_retention(self, rule: PrefixRule) -> Fields: ...

    async def delete_retention(self, prefix: bytes) -> Fields: ...

    async def purge(self, key: bytes, *, by: str = "") -> Fields:
        """Erase the history of a key. `by` is the name of the client's token."""
        ...

    async def usage(self, spec: UsageSpec) -> Fields: ...

    async def disk(self) -> Fields:
        """Return the sizes of this node's files."""
        ...

    async def compact(self) -> Fields:
        """Start a compaction on this node, and return its state."""
        ...

    async def compaction(self) -> Fields:
        """Return the state of the latest compaction."""
        ...

    async def read_log(self, after: int | None) -> Fields:
        """Return the cluster's current position, and the committed entries that follow the index `after`."""
        ...

    async def claim_archiver(self, claim: ArchiverClaim) -> Fields: ...

    async def release_archiver(self, owner: str) -> Fields: ...

    async def report_archiver(self, report: Fields) -> Fields:
        """Record the state of the archiver, which this node then shows in its status."""
        ...


class AdminRequest(NamedTuple):
    """An administrative operation and its argument, as the ADMIN message carries them (wire/ipc.py)."""

    operation: str
    argument: Any

    @property
    def is_mutation(self) -> bool:
        return self.operation in (CHANGE, TRANSFER, UPGRADE, LOG_LEVEL, RETAIN, FORGET, PURGE, COMPACT)

    async def call(self, node: Administration) -> Fields:
        """Call the method that executes this request."""
        operation, argument = self
        return await {
            MEMBERS: lambda: node.members(is_stale=False),
            MEMBERS_HERE: lambda: node.members(is_stale=True),
            CHANGE: lambda: node.change_members(argument),
            TRANSFER: lambda: node.transfer_leadership(argument),
            VERSIONS: node.versions,
            UPGRADE: node.upgrade,
            LOG_LEVEL: lambda: node.set_log_level(argument),
            RETENTION: node.retention_rules,
            RETAIN: lambda: node.set_retention(argument),
            FORGET: lambda: node.delete_retention(argument),
            PURGE: lambda: node.purge(argument),
            USAGE: lambda: node.usage(argument),
            DISK: node.disk,
            COMPACT: node.compact,
            COMPACTION: node.compaction,
            READ_LOG: lambda: node.read_log(argument),
            ARCHIVER_CLAIM: lambda: node.claim_archiver(argument),
            ARCHIVER_RELEASE: lambda: node.release_archiver(argument),
            ARCHIVER_REPORT: lambda: node.report_archiver(argument),
        }[operation]()
