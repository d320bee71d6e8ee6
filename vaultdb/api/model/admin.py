"""The administrative operations of a node: membership, upgrades, the log level, retention, space and archiving."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple, Protocol

from vaultdb.api.model.levels import ConsistencyLevel
from vaultdb.api.model.results import Fields
from vaultdb.kv.encoding.retention import PrefixRule

if TYPE_CHECKING:  # The script process imports this module, and has no use for pydantic.
    from vaultdb.api.model import admin_replies
    from vaultdb.config import LogLevel

# The names of operations in the Admin message to the consensus process (wire/ipc.py).
MEMBERS = "members"
MEMBERS_HERE = "members_here"
CHANGE = "change"
TRANSFER = "transfer"
VERSIONS = "versions"
UPGRADE = "upgrade"
LOG_LEVEL = "log_level"
READ_LOG = "read_log"
ARCHIVER_REPORT = "archiver_report"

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
    """The administrative operations, as `Node.admin` returns them. They may raise Rejected or Unknown."""

    async def change_members(self, changes: list[Fields]) -> Fields:
        """Add, promote, demote or remove members. A change looks like {"change": "remove", "id": 3}."""
        ...

    async def transfer_leadership(self, member_id: int | None) -> Fields:
        """Make this member the leader. With None, the leader chooses its successor."""
        ...

    async def upgrade(self) -> Fields:
        """Activate the newest formats that all members support."""
        ...

    async def set_log_level(self, level: LogLevel) -> Fields: ...

    async def retention_rules(self) -> admin_replies.Rules: ...

    async def set_retention(self, rule: PrefixRule) -> admin_replies.RuleSet: ...

    async def delete_retention(self, prefix: bytes) -> admin_replies.RuleRemoved: ...

    async def purge(self, key: bytes, *, by: str = "") -> admin_replies.Purged:
        """Erase the history of a key. `by` is the name of the client's token."""
        ...

    async def disk(self) -> Fields:
        """Return the sizes of this node's files."""
        ...

    async def compact(self) -> admin_replies.Compaction:
        """Start a compaction on this node, and return its state."""
        ...

    async def compaction(self) -> admin_replies.Compaction:
        """Return the state of the latest compaction."""
        ...

    async def read_log(self, after: int | None) -> Fields:
        """Return the cluster's current position, and the committed entries that follow the index `after`."""
        ...

    async def claim_archiver(self, claim: ArchiverClaim) -> admin_replies.Archiver: ...

    async def release_archiver(self, owner: str) -> admin_replies.Released: ...

    async def report_archiver(self, report: Fields) -> Fields:
        """Record the state of the archiver, which this node then shows in its status."""
        ...
