"""Administrative requests: membership, upgrades, backups, the archiver, the log level and retention."""

from __future__ import annotations

from typing import Any, NamedTuple

from vaultdb.api.model.levels import ConsistencyLevel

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


class AdminRequest(NamedTuple):
    """An administrative operation and its argument, as the ADMIN message carries them (wire/ipc.py)."""

    operation: str
    argument: Any

    @property
    def is_mutation(self) -> bool:
        return self.operation in (CHANGE, TRANSFER, UPGRADE, LOG_LEVEL, RETAIN, FORGET, PURGE, COMPACT)

    @property
    def needs_no_right(self) -> bool:
        """Whether any token may make this request. Listing retention rules needs a right, because they reveal key
        prefixes.
        """
        return not self.is_mutation and self.operation not in (RETENTION, COMPACTION)

    @property
    def adds_one_member(self) -> bool:
        return self.operation == CHANGE and [change["change"] for change in self.argument] == ["add"]
