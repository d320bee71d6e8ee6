"""Commands that describe the server: INFO, CONFIG, TIME and others. Clients, consoles and dashboards send many of them
automatically.

The memory figures in INFO refer to the api process. `CONFIG SET notify-keyspace-events` is accepted unless it specifies
unsupported events.
"""

from __future__ import annotations

import asyncio
import os
import platform
import resource
import sys
from collections.abc import Mapping
from functools import partial
from pathlib import Path

from vaultdb import limits
from vaultdb.api.model.levels import STALE
from vaultdb.api.model.node import Node
from vaultdb.api.model.ranges import Range
from vaultdb.api.model.scans import ScanSpec
from vaultdb.api.resp.arguments import Arguments, parse_integer
from vaultdb.api.resp.command import NodeCommand, SessionCommand, SessionHandler, Subcommands, reply_ok
from vaultdb.api.resp.databases import COMMON_PREFIX, PREFIXES
from vaultdb.api.resp.datatypes.scanning import ScanPattern
from vaultdb.api.resp.pubsub.broker import SHARD_SUFFIX
from vaultdb.api.resp.replies import OK, CommandError, Refusal, Reply, Unsupported
from vaultdb.api.resp.session import REDIS_VERSION, RedisSession
from vaultdb.errors import Forbidden, VaultError
from vaultdb.runtime.clock import NS_PER_S, monotonic_ns, wall_ns

_COUNT_PAUSE_FACTOR = 20
"""The pause after counting all keys, as a multiple of the time that the count took."""
_COUNT_WAIT_S = 0.1
_EVICTION_POLICY = "noeviction"
_FIXED_SETTINGS = Refusal("CONFIG SET", "the settings of Redis cannot be changed")
_EVENT_CLASSES = "AKEg$lshzxetd"
"""The classes of keyspace notifications that are always on, in the notation of `notify-keyspace-events`. As in Redis,
`A` includes all but the first three. It does not include `m` and `n`, for key misses and new keys.
"""


class CachedKeyCount:
    """Caches the number of keys that INFO reports. Some clients send INFO whenever they connect, so INFO waits only
    briefly for the keys to be counted, and a pause after each count keeps storage from being occupied with counting.
    """

    def __init__(self) -> None:
        self._keys: dict[int, int] = {}
        self._due_ns = 0
        self._task: asyncio.Future[None] | None = None

    async def get(self, node: Node) -> dict[int, int]:
        """Return recent numbers of keys by database, if there are any yet. Database 0 includes the others."""
        if self._task is None and monotonic_ns() >= self._due_ns:
            self._task = asyncio.ensure_future(self._count(node))
        if self._task is not None:
            await asyncio.wait((self._task,), timeout=_COUNT_WAIT_S)
        return self._keys

    async def _count(self, node: Node) -> None:
        async def count(prefix: bytes) -> int:
            page, _ = await node.scans.count(ScanSpec(Range.of_prefix(prefix), STALE, is_monitoring=True))
            return page.keys

        started_ns = monotonic_ns()
        try:
            keys = {0: await count(b"")}
            if await count(COMMON_PREFIX):
                for database, prefix in enumerate(PREFIXES):
                    if prefix:
                        keys[database] = await count(prefix)
            self._keys = keys
        except VaultError:
            self._keys = {}
        finally:
            now_ns = monotonic_ns()
            self._due_ns = now_ns + _COUNT_PAUSE_FACTOR * (now_ns - started_ns)
            self._task = None


_key_count = CachedKeyCount()


def _sections(session: RedisSession) -> dict[str, dict[str, object]]:
    server = session.server
    identity = server.identity
    memory_bytes = int(Path("/proc/self/statm").read_text(encoding="ascii").split()[1]) * resource.getpagesize()
    usage = resource.getrusage(resource.RUSAGE_SELF)
    peak_bytes = max(memory_bytes, usage.ru_maxrss * limits.KIB)
    uptime_s = (monotonic_ns() - server.started_ns) // NS_PER_S
    channels = server.broker.channels()
    shard_channels = sum(name.endswith(SHARD_SUFFIX) for name in channels)
    return {
        "Server": {
            "redis_version": REDIS_VERSION,
            "redis_mode": "standalone",
            "vaultdb_version": identity.version,
            "vaultdb_cluster": identity.cluster,
            "vaultdb_node": identity.name,
            "tcp_port": identity.port,
            "os": platform.system(),
            "arch_bits": sys.maxsize.bit_length() + 1,
            "process_id": os.getpid(),
            "server_time_usec": wall_ns() // 1_000,
            "uptime_in_seconds": uptime_s,
            "uptime_in_days": uptime_s // 86_400,
        },
        "Clients": {
            "connected_clients": len(server.sessions()),
            "maxclients": server.connections_max,
            "blocked_clients": sum(one.is_blocked for one in server.sessions()),
        },
        "Memory": {
            **_memory_fields(used_memory=memory_bytes, used_memory_rss=memory_bytes, used_memory_peak=peak_bytes),
            **_memory_fields(maxmemory=0),
            "maxmemory_policy": _EVICTION_POLICY,
        },
        "Persistence": {"loading": 0, "aof_enabled": 1},
        "Stats": {
            "uptime_in_seconds": uptime_s,
            "total_connections_received": server.accepted - server.reset_totals[0],
            "total_commands_processed": server.commands_total - server.reset_totals[1],
            "evicted_keys": 0,
            "pubsub_channels": len(channels) - shard_channels,
            "pubsubshard_channels": shard_channels,
            "pubsub_patterns": len(server.broker.patterns()),
        },
        "Replication": {"role": "master", "connected_slaves": identity.members - 1},
        "CPU": {"used_cpu_sys": f"{usage.ru_stime:.6f}", "used_cpu_user": f"{usage.ru_utime:.6f}"},
        "Cluster": {"cluster_enabled": 0},
    }


def _memory_fields(**sizes_bytes: int) -> dict[str, object]:
    return sizes_bytes | {f"{name}_human": f"{size / 2**20:.2f}M" for name, size in sizes_bytes.items()}


async def _info(node: Node, session: RedisSession, arguments: Arguments) -> Reply:
    sections = _sections(session)
    if _is_wanted("Keyspace", arguments) and _may_read_all(session):
        counts = (await _key_count.get(node)).items()
        sections["Keyspace"] = {f"db{number}": f"keys={keys},expires=0,avg_ttl=0" for number, keys in counts if keys}
    return _format_info(sections, arguments)


def _info_without_key_count(session: RedisSession, arguments: Arguments) -> Reply:
    return _format_info(_sections(session), arguments)


def _may_read_all(session: RedisSession) -> bool:
    principal = None if session.login is None else session.login.principal
    try:
        if principal is not None:
            principal.rights.check_range(b"", b"")
    except Forbidden:
        return False
    return True


def _is_wanted(title: str, arguments: Arguments) -> bool:
    requested = {argument.decode(errors="replace").lower() for argument in arguments}
    return not requested or bool(requested & {title.lower(), "all", "default", "everything"})


def _format_info(sections: dict[str, dict[str, object]], arguments: Arguments) -> bytes:
    if _is_wanted("Server", arguments):  # No field may appear twice.
        del sections["Stats"]["uptime_in_seconds"]
    return "\r\n".join(
        f"# {title}\r\n" + "".join(f"{name}:{value}\r\n" for name, value in fields.items())
        for title, fields in sections.items()
        if _is_wanted(title, arguments)
    ).encode()


# Settings.


def _settings(session: RedisSession) -> dict[str, str]:
    return {
        "appendfsync": "always",
        "appendonly": "yes",
        "databases": str(len(PREFIXES)),
        "maxmemory": "0",
        "maxmemory-policy": _EVICTION_POLICY,
        "notify-keyspace-events": "AKE",
        "port": str(session.server.identity.port),
        "save": "",
        "timeout": "0",
    }


def _config_get(session: RedisSession, arguments: Arguments) -> Reply:
    patterns = [ScanPattern(argument.lower()) for argument in arguments]
    return {
        name.encode(): value.encode()
        for name, value in _settings(session).items()
        if any(pattern.matches(name.encode()) for pattern in patterns)
    }


def _config_set(session: RedisSession, arguments: Arguments) -> Reply:
    """CONFIG SET. No setting can be changed, but setting one to its current value succeeds."""
    settings = _settings(session)
    for name, value in zip(arguments[::2], arguments[1::2], strict=False):
        setting, text = name.decode(errors="replace").lower(), value.decode(errors="replace")
        if len(arguments) % 2 or setting not in settings:
            message = f"ERR Unknown option or number of arguments for CONFIG SET - '{setting}'"
            raise CommandError(message) if len(arguments) % 2 else Unsupported(message, _FIXED_SETTINGS)
        is_unchanged = text == settings[setting]
        if setting == "notify-keyspace-events":
            is_unchanged = set(text) <= set(_EVENT_CLASSES)
        if not is_unchanged:
            reason = f"it is always {settings[setting] or 'empty'} here"
            message = f"ERR CONFIG SET failed (possibly related to argument '{setting}') - {reason}"
            raise Unsupported(message, _FIXED_SETTINGS)
    return OK


def _reset_statistics(session: RedisSession, _: Arguments) -> Reply:
    """CONFIG RESETSTAT, which resets the totals in INFO but not the node's metrics."""
    session.server.reset_totals = session.server.accepted, session.server.commands_total
    return OK


# Other commands, most of which exist only for compatibility.


def _time(_: RedisSession, __: Arguments) -> Reply:
    seconds, microseconds = divmod(wall_ns() // 1_000, 1_000_000)
    return [b"%d" % seconds, b"%d" % microseconds]


def _wait(session: RedisSession, arguments: Arguments) -> Reply:
    """Execute WAIT, which returns at once. The reply is the number of followers that form a majority together with the
    leader, because that many are certain to have every acknowledged write.
    """
    parse_integer(arguments[0])
    if parse_integer(arguments[1], "ERR timeout is not an integer or out of range") < 0:
        raise CommandError("ERR timeout is negative")
    identity = session.server.identity
    return (identity.members if identity.voters is None else identity.voters()) // 2


def _waitaof(session: RedisSession, arguments: Arguments) -> Reply:
    """Execute WAITAOF. Those followers and the leader have synced every acknowledged write to their disks."""
    if parse_integer(arguments[0]) not in (0, 1):
        raise CommandError("ERR value is out of range, value must between 0 and 1")
    return [1, _wait(session, arguments[1:])]


def _always(reply: Reply) -> SessionHandler:
    return lambda _, __: reply


_command = partial(SessionCommand, group="server")


def _with_subcommands(name: str, summary: str, handlers: Mapping[str, SessionHandler]) -> SessionCommand:
    subcommands = Subcommands(name, handlers)
    return _command(name, summary, subcommands, subcommands=subcommands)


COMMANDS = (
    NodeCommand.with_variant(_info,
        in_transaction=_command("info [section+]", "Get information about this server", _info_without_key_count)),
    _with_subcommands("config", "Get the Redis settings that clients check",
        {"GET parameter+": _config_get, "SET (parameter value)+": _config_set, "RESETSTAT": _reset_statistics}),
    _command("time", "Get this node's time", _time),
    _command("wait numreplicas timeout", "Get the number of replicas that have each write", _wait),
    _command("waitaof numlocal numreplicas timeout", "Get the number of nodes that have synced each write", _waitaof),
    _command("role", "Get the replication role", _always([b"master", 0, []])),
    _command("readonly", "Has no effect, because every node serves reads", reply_ok),
    _command("readwrite", "Has no effect, because every node accepts writes", reply_ok),
    _with_subcommands("latency", "Returns no data; see the node's metrics",
        {"LATEST": _always([]), "HISTORY event": _always([]), "RESET [event+]": _always(0)}),
    _with_subcommands("module", "List modules (there are none)", {"LIST": _always([])}),
    _with_subcommands("acl", "Get the token's name with ACL WHOAMI",
        {"WHOAMI": lambda session, _: session.user.encode()}),
)  # fmt: skip
