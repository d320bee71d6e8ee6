"""Commands that manage the connection: PING, HELLO, AUTH, SELECT, CLIENT and others. Client libraries send many of them
automatically.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial

from vaultdb import limits
from vaultdb.api.resp import login
from vaultdb.api.resp.arguments import Arguments, parse_choice, parse_integer
from vaultdb.api.resp.command import SessionCommand, Subcommands
from vaultdb.api.resp.commands.clients import client_info, client_kill, client_list, client_unblock
from vaultdb.api.resp.databases import parse_database
from vaultdb.api.resp.replies import OK, SYNTAX, CommandError, LimitExceeded, Reply, simple_string, wrong_arity
from vaultdb.api.resp.session import REDIS_VERSION, SUPPRESS_ALL, RedisSession
from vaultdb.api.resp.txn.buffer import CommandCall

_PONG, _RESET = simple_string("PONG"), simple_string("RESET")
_PROTOCOLS = (2, 3)
_NO_PASSWORD = (
    "ERR AUTH <password> called without any password configured for the default user."
    " Are you sure your configuration is correct?"
)


def _ping(session: RedisSession, arguments: Arguments) -> Reply:
    if len(arguments) > 1:
        raise wrong_arity("ping")
    if session.protocol == 2 and session.subscriber.count:
        return [b"pong", *(arguments or [b""])]
    return arguments[0] if arguments else _PONG


def _select(session: RedisSession, arguments: Arguments) -> Reply:
    session.database = session.key_database = parse_database(arguments[0])
    return OK


class _SelectCommand(SessionCommand):
    """Inside MULTI, SELECT takes effect with EXEC, but applies to the commands that are queued after it."""

    def bind(self, session: RedisSession, arguments: Arguments) -> CommandCall:
        with suppress(CommandError):  # EXEC reports it.
            session.key_database = parse_database(arguments[0])
        return super().bind(session, arguments)


def _hello(session: RedisSession, arguments: Arguments) -> Reply:
    protocol, name = session.protocol, session.name
    if arguments:
        protocol = parse_integer(arguments[0], "ERR Protocol version is not an integer or out of range")
        if protocol not in _PROTOCOLS:
            raise CommandError("NOPROTO unsupported protocol version")
    rest = iter(arguments[1:])
    for word in rest:
        option, first = word.upper(), next(rest, None)
        if option == b"AUTH" and first is not None and (second := next(rest, None)) is not None:
            _authenticate(session, second, first)
        elif option == b"SETNAME" and first is not None:
            name = _checked_name(first)
        else:
            raise CommandError(f"ERR Syntax error in HELLO option '{word.decode(errors='replace')}'")
    if session.login is not None and session.login.principal is None:
        raise CommandError(
            "NOAUTH HELLO must be called with AUTH <user> <token> unless the connection is already authenticated"
        )
    if protocol < session.protocol:
        session.watches.end_all()
    session.protocol = protocol
    session.rename(name)
    return {
        b"server": b"redis",
        b"version": REDIS_VERSION.encode(),
        b"proto": protocol,
        b"id": session.client_id,
        b"mode": b"standalone",
        b"role": b"master",
        b"modules": [],
        b"vaultdb_version": session.server.identity.version.encode(),
    }


def _auth(session: RedisSession, arguments: Arguments) -> Reply:
    if len(arguments) > 2:
        raise CommandError(SYNTAX)
    if len(arguments) == 1 and session.login is None:
        raise CommandError(_NO_PASSWORD)
    _authenticate(session, arguments[-1], arguments[0] if len(arguments) > 1 else b"default")
    return OK


def _authenticate(session: RedisSession, password: bytes, name: bytes) -> None:
    """Log in with a token. A node without tokens behaves like a Redis without passwords: the default user may give any
    password.
    """
    if session.login is not None:
        session.login.authenticate(password, name)
    elif name != b"default":
        raise CommandError(login.WRONG_PASSWORD)


def _checked_name(text: bytes) -> bytes:
    if any(not 33 <= byte <= 126 for byte in text):
        raise CommandError("ERR Client names cannot contain spaces, newlines or special characters.")
    return text


def _set_name(session: RedisSession, arguments: Arguments) -> Reply:
    session.rename(_checked_name(arguments[0]))
    return OK


def _reset(session: RedisSession, _: Arguments) -> Reply:
    session.reset()
    return _RESET


def _quit(session: RedisSession, _: Arguments) -> Reply:
    session.has_quit = True
    return OK


def _client_reply(session: RedisSession, arguments: Arguments) -> Reply:
    mode = arguments[0].upper()
    if mode not in (b"ON", b"OFF", b"SKIP"):
        raise CommandError(SYNTAX)
    if mode != b"SKIP" or session.replies_to_suppress != SUPPRESS_ALL:
        session.replies_to_suppress = {b"ON": 0, b"OFF": SUPPRESS_ALL, b"SKIP": 2}[mode]
    return OK


def _set_info(session: RedisSession, arguments: Arguments) -> Reply:
    option, value = arguments[0].decode(errors="replace"), arguments[1]
    if option.lower() not in ("lib-name", "lib-ver"):
        raise CommandError(f"ERR Unrecognized option '{option}'")
    if len(value) > limits.KEY_BYTES_MAX:
        raise LimitExceeded(f"ERR {option} exceeds the limit of {limits.KEY_BYTES_MAX} bytes")
    if any(not 33 <= byte <= 126 for byte in value):
        raise CommandError(f"ERR {option} cannot contain spaces, newlines or special characters.")
    session.library[option.lower()] = value.decode()
    return OK


def _set_flag(letter: str, session: RedisSession, arguments: Arguments) -> Reply:
    """Execute NO-EVICT or NO-TOUCH. What they ask for always holds: nothing is evicted, and no access time is kept."""
    (session.flags.add if parse_choice(arguments[0], b"OFF", b"ON") else session.flags.discard)(letter)
    return OK


_CLIENT = Subcommands(
    "client",
    {
        "ID": lambda session, _: session.client_id,
        "GETNAME": lambda session, _: session.name or None,
        "SETNAME connection-name": _set_name,
        "SETINFO (LIB-NAME libname | LIB-VER libver)": _set_info,
        "INFO": lambda session, _: client_info(session),
        "LIST ...": client_list,
        "KILL filter ...": client_kill,
        "UNBLOCK client-id [TIMEOUT | ERROR]": client_unblock,
        "REPLY (ON | OFF | SKIP)": _client_reply,
        "NO-EVICT (ON | OFF)": partial(_set_flag, "e"),
        "NO-TOUCH (ON | OFF)": partial(_set_flag, "T"),
    },
)


_command = partial(SessionCommand, group="connection")


COMMANDS = (
    _command("ping [message]", "Is anybody there?", _ping),
    _command("echo message", "Return the argument", lambda _, arguments: arguments[0]),
    _SelectCommand("select index", "Select a read level (0 to 2) or a separate keyspace (3 to 15)",
        _select, group="connection", runs_alone=True),
    _command("hello [protover [AUTH username password] [SETNAME clientname]]", "Select the protocol version",
        _hello, runs_alone=True),
    _command("auth [username] password", "Authenticate with a token", _auth, runs_alone=True),
    _command("client", "Name, list or close connections", _CLIENT, subcommands=_CLIENT, runs_alone=True),
    _command("reset", "Reset the connection's state", _reset, is_queued=False, runs_alone=True),
    _command("quit", "Close the connection", _quit, arity=-1, is_queued=False),
)  # fmt: skip
