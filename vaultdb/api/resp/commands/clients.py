"""Commands about the other clients of this node: CLIENT LIST, CLIENT KILL, CLIENT UNBLOCK, SLOWLOG and MONITOR.

If tokens are required, a client sees and kills only the connections of its own token, unless it has a right to more.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from vaultdb.api.auth.rights import ALL_RIGHTS, MEMBERS, METRICS, Rights
from vaultdb.api.load.slow_log import SlowRequest
from vaultdb.api.resp.arguments import Arguments, parse_integer
from vaultdb.api.resp.command import SessionCommand, Subcommands
from vaultdb.api.resp.replies import NULL_ARRAY, OK, SYNTAX, CommandError, Reply, error, wrong_arity
from vaultdb.api.resp.session import RedisSession
from vaultdb.errors import Forbidden
from vaultdb.runtime.clock import NS_PER_S, NS_PER_US, monotonic_ns
from vaultdb.runtime.logs import audit_logger

_SLOWLOG_DEFAULT_COUNT = 10


def _rights(session: RedisSession) -> Rights:
    if session.login is None:
        return ALL_RIGHTS
    return Rights() if session.login.principal is None else session.login.principal.rights


def _sessions(session: RedisSession, *rights: str) -> list[RedisSession]:
    """Return the sessions of all Redis connections if the client has any of `rights`. Otherwise return only the
    sessions that use the same token as the client.
    """
    sees_all = not _rights(session).may.isdisjoint(rights)
    return [one for one in session.server.sessions() if sees_all or one.user == session.user]


def _age_s(session: RedisSession) -> int:
    return (monotonic_ns() - session.started_ns) // NS_PER_S


def client_info(session: RedisSession) -> bytes:
    """Return the session's line in the format of CLIENT LIST. Some clients need the fields that are always 0."""
    subscriber, queue = session.subscriber, session.queue
    states = {
        "O": session.client_id in session.server.monitors,
        "P": subscriber.count,
        "x": queue is not None,
        "b": session.is_blocked,
    }
    fields = {
        "id": session.client_id,
        "addr": session.address,
        "laddr": session.local_address,
        "name": session.name.decode(),
        "age": _age_s(session),
        "flags": "".join([*filter(states.get, states), *sorted(session.flags, reverse=True)]) or "N",
        "db": session.database,
        "sub": len(subscriber.channels) - subscriber.shard_count,
        "psub": len(subscriber.patterns),
        "ssub": subscriber.shard_count,
        "multi": -1 if queue is None else len(queue),
        "watch": len(session.watched),
        "multi-mem": session.queue_bytes,
        **session.connection_fields(),
        **dict.fromkeys(("qbuf-free", "argv-mem", "obl", "oll"), 0),
        "user": session.user,
        "redir": -1,
        "resp": session.protocol,
        **{name: session.library.get(name, "") for name in ("lib-name", "lib-ver")},
    }
    return " ".join(f"{name}={value}" for name, value in fields.items()).encode() + b"\n"


def client_list(session: RedisSession, arguments: Arguments) -> Reply:
    sessions = sorted(_sessions(session, METRICS, MEMBERS), key=lambda one: one.client_id)
    option = arguments[0].upper() if arguments else b""
    if option == b"ID" and len(arguments) > 1:
        ids = {parse_integer(text, "ERR Invalid client ID") for text in arguments[1:]}
        sessions = [one for one in sessions if one.client_id in ids]
    elif option == b"TYPE" and len(arguments) == 2:
        sessions = [*filter(_kill_filter(session, option, arguments[1]), sessions)]
    elif arguments:
        raise CommandError(SYNTAX)
    return b"".join(map(client_info, sessions))


def client_kill(session: RedisSession, arguments: Arguments) -> Reply:
    """Execute CLIENT KILL: close the connections that match all filters, and return their number. In the older syntax,
    the only argument is a client's address, and the reply is OK.
    """
    if len(arguments) == 1:
        if not client_kill(session, [b"ADDR", arguments[0], b"SKIPME", b"NO"]):
            raise CommandError("ERR No such client")
        return OK
    if len(arguments) % 2:
        raise CommandError(SYNTAX)
    options = {b"SKIPME": b"YES"} | dict(zip(map(bytes.upper, arguments[::2]), arguments[1::2], strict=True))
    filters = [_kill_filter(session, option, value) for option, value in options.items()]
    killed = [one for one in _sessions(session, MEMBERS) if all(matches(one) for matches in filters)]
    if killed:
        identity = None if session.login is None else session.user
        audit_logger().info("connections killed", connections=len(killed), identity=identity, address=session.address)
    if any(one is session for one in killed):
        session.has_quit = True  # it still gets this reply
    session.server.kill({one.client_id for one in killed if one is not session})
    return len(killed)


def client_unblock(session: RedisSession, arguments: Arguments) -> Reply:
    reason = arguments[1].upper() if len(arguments) > 1 else b"TIMEOUT"
    if reason not in (b"TIMEOUT", b"ERROR") or len(arguments) > 2:
        raise CommandError("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR")
    client_id = parse_integer(arguments[0])
    reply = NULL_ARRAY if reason == b"TIMEOUT" else error("UNBLOCKED client unblocked via CLIENT UNBLOCK")
    for one in _sessions(session, MEMBERS):
        if one.client_id == client_id and one.waiter is not None:
            one.waiter.end(reply)
            return 1
    return 0


def _kill_filter(session: RedisSession, option: bytes, value: bytes) -> Callable[[RedisSession], bool]:
    text = value.decode(errors="replace")
    match option, text.lower():
        case b"ID", _:
            message = "ERR client-id should be greater than 0"
            if (client_id := parse_integer(value, message)) < 1:
                raise CommandError(message)
            return lambda one: one.client_id == client_id
        case b"ADDR", _:
            return lambda one: one.address == text
        case b"LADDR", _:
            return lambda one: one.local_address == text
        case b"USER", _:
            return lambda one: one.user == text
        case b"MAXAGE", _:
            age_s = parse_integer(value)
            return lambda one: _age_s(one) >= age_s
        case b"SKIPME", "yes" | "no" as skip:
            return lambda one: skip == "no" or one is not session
        case b"TYPE", "normal" | "pubsub" | "master" | "replica" | "slave" as kind:
            return lambda one: kind == ("pubsub" if one.subscriber.count else "normal")
        case b"TYPE", _:
            raise CommandError(f"ERR Unknown client type '{text}'")
    raise CommandError(SYNTAX)


def _slow_requests(session: RedisSession) -> list[SlowRequest]:
    sees_all = METRICS in _rights(session).may
    return [one for one in session.server.counters.load.slow.requests if sees_all or one.token == session.user]


def _slowlog_get(session: RedisSession, arguments: Arguments) -> Reply:
    """Execute SLOWLOG GET. Each entry shows the command and its first key, but no other arguments. The key is left out
    if the client may not read it.
    """
    if len(arguments) > 1:
        raise wrong_arity("slowlog|get")
    message = "ERR count should be greater than or equal to -1"
    count = parse_integer(arguments[0], message) if arguments else _SLOWLOG_DEFAULT_COUNT
    if count < -1:
        raise CommandError(message)
    may_read = _rights(session).may_read
    return [
        [
            one.id,
            one.time_ms // 1_000,
            one.duration_ns // NS_PER_US,
            [*one.request.encode().split(), *([one.key] if one.key and may_read(one.key) else [])],
            one.address.encode(),
            (one.name or one.token or "").encode(),
        ]
        for one in _slow_requests(session)[: None if count == -1 else count]
    ]


def _slowlog_reset(session: RedisSession, _: Arguments) -> Reply:
    _rights(session).check(MEMBERS)
    session.server.counters.load.slow.requests.clear()
    return OK


def _monitor(session: RedisSession, _: Arguments) -> Reply:
    if session.queue is not None:
        raise CommandError("ERR MONITOR is not allowed inside MULTI")
    if not _rights(session).reads_all:
        raise Forbidden("MONITOR shows the keys and values of all clients, so it needs a token that may read all keys")
    login = session.login
    if login is None or login.principal is None:
        session.server.add_monitor(session.client_id, lambda: True)
    else:
        session.server.add_monitor(session.client_id, partial(login.authenticator.is_current, login.principal))
    audit_logger().info("monitor started", identity=None if login is None else session.user, address=session.address)
    return OK


_SLOWLOG = Subcommands(
    "slowlog",
    {"GET [count]": _slowlog_get, "LEN": lambda session, _: len(_slow_requests(session)), "RESET": _slowlog_reset},
)

COMMANDS = (
    SessionCommand(
        "slowlog", "List the latest slow requests of this node", _SLOWLOG, group="server", subcommands=_SLOWLOG
    ),
    SessionCommand(
        "monitor", "Stream the commands that this node receives", _monitor, group="server", is_queued=False,
        runs_alone=True,
    ),
)  # fmt: skip
