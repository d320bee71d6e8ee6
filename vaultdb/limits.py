"""Every limit of the product, in one place. Over a limit a request is refused at the door, never later.

Units are last in the name. The relations between limits are checked when this module is loaded.
"""

from __future__ import annotations

KIB = 1024
MIB = 1024 * KIB
GIB = 1024 * MIB

# Requests of clients.
KEY_BYTES_MAX = 4 * KIB
KEYS_END = b"\xff" * (KEY_BYTES_MAX + 1)
"""Behind every key that a client can name: it is longer than those. No range that a client names reaches it, so what
begins with it is the cluster's own.
"""
TOKENS_KEY = KEYS_END + b"tokens"
"""Of the tokens (api/auth/token_table.py)."""
ANSWER_KEY = KEYS_END + b"answer"
"""Never there: a transaction whose answer is to be kept sets, reads and deletes it (api/resp/txn/attempt.py)."""
RETENTION_KEY = KEYS_END + b"retention"
"""Of the rules of retention (kv/retention.py)."""
PURGE_KEY = KEYS_END + b"purge"
"""The key whose past was purged last. Writing it is what purges (storage/db/purge.py)."""
MESSAGE_PREFIX = b"\x00message\x00"
"""A published message is a write under this prefix (api/resp/pubsub/broker.py). Only subscribers see it."""
VALUE_BYTES_MAX = 1 * MIB
COMMAND_BYTES_MAX = 4 * MIB
"""Keys and values of one atomic command, in sum."""
COMMAND_OPERATIONS_MAX = 10_000
HTTP_HEADER_BYTES_MAX = 32 * KIB
"""Request line and headers. A key percent-encoded is three times its size."""
HTTP_BODY_BYTES_MAX = 8 * MIB
"""Twice COMMAND_BYTES_MAX, for the escapes of JSON. A control character takes six bytes there: a command whose JSON
is larger than this must be sent as several smaller ones, or its values by PUT.
"""
ADMIN_BODY_BYTES_MAX = 64 * KIB
"""Body of a request to /cluster/…: a handful of changes of members."""
SMALL_BODY_BYTES_MAX = 4 * KIB
"""Body of a request that takes a few numbers."""
BATCH_OPERATIONS_MAX = 1_000
"""Independent operations in one POST /batch."""
RETENTION_RULES_MAX = 100
TOKENS_MAX = 1_000
ROLES_MAX = 100
TOKEN_RULES_MAX = 100
"""Prefixes that one token may read, and the same for writing."""
BATCH_ANSWER_BYTES_MAX = 8 * MIB
"""Of the values that one answer to POST /batch holds; a get that would go beyond it is told so."""

REDIS_REQUEST_BYTES_MAX = 8 * MIB
"""One command of the Redis protocol as it comes over the wire."""
REDIS_ARGUMENTS_MAX = 99_999
"""Of one command, with its name."""
REDIS_INLINE_BYTES_MAX = 64 * KIB
"""A command that somebody types, without lengths."""
REDIS_UNAUTHENTICATED_BYTES_MAX = 64 * KIB
"""Of a command from a client that has shown no token, where one is needed."""
REDIS_READ_AHEAD_BYTES = 1 * MIB
"""Commands of one connection that wait for their turn. Beyond it nothing more is read until they were answered."""
REDIS_UNREAD_BYTES_MAX = 8 * MIB
"""Messages that a subscriber has not taken yet. With more it is hung up on."""
REDIS_ANSWER_BYTES_MAX = 32 * MIB
"""Values in the answer to one command."""
SCRIPTS_MAX = 500
SCRIPTS_BYTES_MAX = 16 * MIB
"""Texts that a cluster keeps. The oldest are forgotten first."""
SCRIPT_CPU_MS = 500
"""The processor time of one script."""
SCRIPT_MEMORY_BYTES_MAX = 64 * MIB
"""Lua values of one script."""
SCRIPT_PROCESS_BYTES_MAX = 512 * MIB
"""What the process of scripts may allocate in sum."""
SCRIPT_JOB_BYTES_MAX = 64 * MIB
"""A script with its arguments and keys, and what comes back."""

# The state machine. These decide what a command does: replicas must not differ in any of these.
TTL_MS_MAX = 10 * 366 * 24 * 3_600_000
SESSION_BYTES_MAX = 64
SESSION_TTL_MS_MIN = 10_000
SESSION_TTL_MS_MAX = 24 * 3_600_000
SESSIONS_MAX = 100_000
SESSION_WINDOW = 1_000
"""Sequence numbers of one session that may be open: from the lowest unacknowledged one on."""
IDEMPOTENCY_KEY_BYTES_MAX = 255
IDEMPOTENCY_TTL_MS = 24 * 3_600_000
IDEMPOTENCY_KEYS_MAX = 1_000_000
"""When there are so many, the oldest thousandth goes."""
FINGERPRINT_BYTES = 16
CLOCK_OFFSETS_MAX = 10_000
"""Rows that say by how much log time was behind the wall clock. There are a few for each leader."""
LEASES_MAX = 100_000
LEASE_KEYS_MAX = 10_000
"""Removed together when the lease ends. Their names have COMMAND_BYTES_MAX at most."""
LEASE_VALUE_BYTES_MAX = 256 * MIB
"""Of its keys. They are read when the lease ends."""
EXPIRIES_PER_ENTRY = 1_000
"""Rows that one entry expires at most, unless a single lease or session has more."""
EXPIRED_BYTES_PER_ENTRY = 16 * MIB
"""The same for their values, unless a single one is larger."""
ENTRY_REMOVALS_MAX = 20_000
"""Keys that the ranges and leases removed by the commands of one entry have."""
ENTRY_READ_BYTES_MAX = 16 * MIB
"""Values that the commands of one entry read and return."""
TXN_READ_BYTES_MAX = 4 * MIB
"""Values that the reads of one transaction return."""
ANSWER_BYTES_MAX = 64 * KIB
"""The same for a transaction whose answer is kept, for a retry."""

# Messages between processes and nodes.
BATCH_BYTES_MAX = 5 * MIB
"""Commands that one api message carries: at least one command always fits."""
ENTRY_BATCH_BYTES = 1 * MIB
"""The leader stops adding proposals to an entry past this; an entry holds at least one proposal."""
MESSAGE_BYTES_MAX = 16 * MIB
"""ZeroMQ MAXMSGSIZE: a peer that sends more is disconnected."""
APPEND_BYTES_MAX = 1 * MIB
"""Payload in one Append message, unless a single entry is larger."""
INFLIGHT_BYTES_MAX = 8 * MIB
"""Sent to one follower and not yet acknowledged."""
INFLIGHT_APPENDS_MAX = 256
SNAPSHOT_PIECE_BYTES = 32 * KIB
"""Of a file, in one message on a bulk connection. On a slow link nothing else is heard while one arrives."""
SNAPSHOT_WINDOW_PIECES = 64
"""Asked for by one receiver and not yet there."""
SNAPSHOT_PIECES_MAX = 512
"""Asked for by all receivers and not yet sent."""
APPLY_WINDOW_BYTES = 8 * MIB
"""Streamed from consensus to storage and not yet applied."""

# Memory, descriptors and queues of a process.
UNCOMMITTED_BYTES_MAX = 64 * MIB
"""Appended by the leader and not yet committed; above it proposals are refused as busy."""
PARKED_BYTES_MAX = 32 * MIB
"""Waiting in a consensus process for a leader."""
QUEUED_BYTES_MAX = 4 * MIB
"""Uncommitted commands answered early (ack=queued); above it they wait for the commit instead."""
READS_WAITING_MAX = 10_000
"""Batches of reads that wait for an index in one process."""
API_REQUESTS_MAX = 20_000
"""Operations that one api process has under way."""
API_ADMITTED_REQUESTS_MIN = 1_000
"""So many it takes however long they wait."""
API_ADMITTED_BYTES_MIN = 8 * MIB
"""The same for the bytes of writes."""
API_WAIT_MS = 500
"""Where a write takes longer, no more is under way than ends in this time. The rest is refused at once."""
API_OUTBOX_BYTES_MAX = 64 * MIB
"""Held by one api process while its consensus or storage process restarts."""
VIEWS_MAX = 64
"""States of the store that one storage process keeps for scans."""
WATCHES_MAX = 3_072
"""Of one api process, out of HTTP_CONNECTIONS_MAX connections."""
WATCH_TEXT_BYTES_MAX = 32 * MIB
"""Serialised changes that one api process keeps or sends, over all watches. One that is larger is sent alone."""
BACKUP_RATE_BYTES_MIN = 1 * MIB
"""A second, on average, from the second minute on. A client that takes less would keep on the disk, almost for ever,
what RocksDB has compacted away. A link that is slower than this cannot carry backups of any size.
"""
HTTP_CONNECTIONS_MAX = 4096
SOCKET_HWM_MESSAGES = 4096
DNS_NAMES_MAX = 256
"""Host names of which a process remembers the addresses."""
DNS_LOOKUPS_MAX = 16
"""Of host names at the same time, each in a thread."""
DRAIN_MESSAGES_MAX = 512
"""Messages taken from one socket before the loop acts."""

# Names.
IPC_PATH_BYTES_MAX = 107
"""sun_path of Linux without its terminating NUL."""

assert KEY_BYTES_MAX + VALUE_BYTES_MAX <= COMMAND_BYTES_MAX < BATCH_BYTES_MAX
assert COMMAND_BYTES_MAX + BATCH_OPERATIONS_MAX * KIB // 2 < BATCH_BYTES_MAX  # with the name of each
assert 2 * COMMAND_BYTES_MAX <= HTTP_BODY_BYTES_MAX
assert 2 * COMMAND_BYTES_MAX <= REDIS_REQUEST_BYTES_MAX
assert 2 * COMMAND_OPERATIONS_MAX < REDIS_ARGUMENTS_MAX
assert BATCH_BYTES_MAX + ENTRY_BATCH_BYTES < MESSAGE_BYTES_MAX
assert APPEND_BYTES_MAX + BATCH_BYTES_MAX + ENTRY_BATCH_BYTES < MESSAGE_BYTES_MAX
assert SNAPSHOT_PIECE_BYTES < MESSAGE_BYTES_MAX
assert SNAPSHOT_WINDOW_PIECES < SNAPSHOT_PIECES_MAX < SOCKET_HWM_MESSAGES
assert BATCH_BYTES_MAX < INFLIGHT_BYTES_MAX < UNCOMMITTED_BYTES_MAX
assert QUEUED_BYTES_MAX < UNCOMMITTED_BYTES_MAX
assert EXPIRIES_PER_ENTRY * KEY_BYTES_MAX <= COMMAND_BYTES_MAX
assert LEASE_KEYS_MAX <= COMMAND_OPERATIONS_MAX
assert COMMAND_BYTES_MAX + TXN_READ_BYTES_MAX < MESSAGE_BYTES_MAX
assert ANSWER_BYTES_MAX <= TXN_READ_BYTES_MAX
assert COMMAND_OPERATIONS_MAX < ENTRY_REMOVALS_MAX
assert LEASE_KEYS_MAX <= ENTRY_REMOVALS_MAX
assert 2 * TXN_READ_BYTES_MAX <= ENTRY_READ_BYTES_MAX  # read, and returned
assert VALUE_BYTES_MAX <= EXPIRED_BYTES_PER_ENTRY
assert ENTRY_READ_BYTES_MAX <= LEASE_VALUE_BYTES_MAX
assert API_ADMITTED_REQUESTS_MIN < API_REQUESTS_MAX
assert BATCH_BYTES_MAX < API_ADMITTED_BYTES_MIN < API_OUTBOX_BYTES_MAX
assert WATCHES_MAX < HTTP_CONNECTIONS_MAX
assert 3 * KEY_BYTES_MAX < HTTP_HEADER_BYTES_MAX
